"""raftctl inside the process of a test must not endanger that process."""

import os
from unittest.mock import Mock, patch

from tests.harness.ctl import run_ctl


def test_a_run_leaves_the_environment_of_native_threads_alone(monkeypatch):
    monkeypatch.setenv("RAFTCTL_OUTPUT", "json")
    change = Mock()
    with patch.multiple(os, putenv=change, unsetenv=change):
        ran = run_ctl("no-such-command")
    assert (ran.code, ran.out) == (2, "")  # With the variable, the error would be JSON.
    assert not change.called
