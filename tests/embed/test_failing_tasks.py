"""An unexpected exception in a background task of a node appears in the log."""

from unittest.mock import Mock

import pytest

import raftd
from tests.harness.processes import wait_for


def logged(caplog):
    return [each for each in caplog.records if "background task failed" in each.getMessage()]


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("task", "function"),
    [
        ("object ReplicatedDict", "embed.object_link.NodeLink._correct_keys"),
        ("watchdog", "process.watchdog.Watchdog.check"),
        ("terms", "embed.leadership.Leadership._end_terms"),
        ("handover", "embed.leadership.Leadership._pause"),
    ],
)
def test_the_task_and_its_exception_are_logged(start, monkeypatch, caplog, task, function):
    node, error = start(raftd.ReplicatedDict).node(1), KeyError("planted")
    node.close()
    with monkeypatch.context() as patch:
        patch.setattr(f"raftd.{function}", Mock(side_effect=error))
        node.start()
        term = next(node.leadership())
        node.kv.put("a", "1")
        if task == "handover":
            term.resign()
        wait_for("the log line", lambda: logged(caplog))
    (record,) = logged(caplog)
    assert task in record.getMessage()
    assert record.exc_info[1] is error


@pytest.mark.parametrize("fails", [False, True])
def test_the_tasks_of_a_stopping_node_end_quietly(start, caplog, fails):
    # Below the newest version, the object's task keeps waiting.
    node = start(raftd.ReplicatedDict, max_cluster_version=3).node(1)
    next(node.leadership())
    if fails:
        member = node._node._running()
        member.loop.call_soon_threadsafe(member.consensus.fail, OSError())
        wait_for("the failure", lambda: node.failure)
    node.close()
    assert not logged(caplog)
