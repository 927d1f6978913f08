"""The import paths that the releases documented keep working, wherever the code lives."""

import importlib
import subprocess
import sys

import pytest

DOCUMENTED = {
    "raftd": "AdminError ApplyContext BlockingNode CommandRefused ConfigError MethodFailed Node "
    "Reader Replicated ReplicatedCounter ReplicatedDict ReplicatedQueue StateMachine Term "
    "replicated",
    "raftd.cli": "main",
    "raftd.embed": "BlockingNode Node Term",
    "raftd.replicated_object": "MethodFailed Replicated ReplicatedCounter ReplicatedDict "
    "ReplicatedQueue replicated",
    "raftd.state_machine": "ApplyContext ChangePage CommandRefused HistoryCompacted Reader "
    "StateMachine",
    "raftd.state_machine.kv": "KvMachine",
    "raftd.state_machine.log": "LogMachine",
    "raftd.storage.identity": "IdentityError",
    "raftd.storage.kvstore": "CorruptionError StoreError",
    "raftctl.__main__": "main",
}


@pytest.mark.parametrize("path", DOCUMENTED)
def test_a_documented_path_has_its_names(path):
    module = importlib.import_module(path)
    assert [name for name in DOCUMENTED[path].split() if not hasattr(module, name)] == []


def test_the_offline_tool_runs_as_a_module():
    found = subprocess.run(
        [sys.executable, "-m", "raftd.offline"],
        input="",
        capture_output=True,
        text=True,
        check=False,
    )
    assert "No module named" not in found.stderr
