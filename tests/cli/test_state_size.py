"""The operator is warned before the state outgrows the limit of a snapshot."""

import pytest

from raftctl.commands.doctor_checks import RunningNode, check_running
from raftwire.proto.admin_pb2 import Response, SnapshotInfo, StatusReply

GIB = 2**30
DAY_MS = 24 * 3600 * 1000


def findings(status):
    return [each for each in check_running(RunningNode(status)) if each.check == "state size"]


@pytest.mark.parametrize(
    ("disk", "snapshot", "days", "expected"),
    [
        (1, None, 0, []),
        (5, None, 0, ["warn"]),
        (100, 47, 1, []),
        (100, 47, 8, ["warn"]),
        (1, 49, 1, ["warn"]),
        (1, 65, 1, ["fail"]),
    ],
)
def test_doctor_compares_the_state_with_the_limit(disk, snapshot, days, expected):
    status = StatusReply(storage={"bytes": disk * GIB})
    if snapshot:
        status.snapshot.CopyFrom(SnapshotInfo(index=9, bytes=snapshot * GIB, age_ms=days * DAY_MS))
    assert [each.state for each in findings(status)] == expected


def test_doctor_uses_the_newest_snapshot_of_any_member():
    status = StatusReply(snapshot={"index": 5, "bytes": GIB})
    status.members.add(id=2, status={"snapshot": {"index": 9, "bytes": 50 * GIB}})
    [found] = findings(status)
    assert "no member can be added" in found.text
    status.snapshot.index = 10
    assert not findings(status)


@pytest.mark.parametrize(("size", "warns"), [(48, False), (49, True)])
def test_a_large_snapshot_is_warned_of_even_with_quiet(node, ctl, size, warns):
    node.answer("snapshot_create", Response(snapshot_create={"snapshot": {"bytes": size * GIB}}))
    ran = ctl("-q", "snapshot", "create")
    assert ran.code == 0
    assert ("no member can be added" in ran.err) == warns
