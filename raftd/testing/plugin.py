"""The pytest fixture ``raftd_cluster``; pytest finds it when raftd is installed."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any, Final

import pytest

_PACKAGES: Final = frozenset({"raft", "raftctl", "raftd", "raftwire"})


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Keep pytest from rewriting the assertions of raftd; this runs before any ``conftest.py``.

    pytest takes every package that is installed with a plug-in for test code, and compiles it
    anew, which makes importing raftd five times slower. It has no public way to decline. If the
    attribute below goes away, imports are slow again and nothing else changes.
    """
    marked = getattr(pluginmanager.rewrite_hook, "_must_rewrite", None)
    if isinstance(marked, set):
        marked -= _PACKAGES


@pytest.fixture
def raftd_cluster() -> Iterator[Callable[..., Any]]:
    """A function that starts a `raftd.testing.Cluster`, which is closed after the test."""
    # Not at import: pytest loads this module for every project in the environment.
    from raftd.testing.cluster import Cluster

    with ExitStack() as started:
        yield lambda *args, **options: started.enter_context(Cluster(*args, **options))
