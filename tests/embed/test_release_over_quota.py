"""A release that arrives while the disk is full does not block the calls that free space."""

import dataclasses
import uuid

import pytest

import raftd
from raftd.objects.format import classes
from raftd.objects.format.calls import initialize_command
from raftwire.errors import Code


@pytest.mark.parametrize(("change", "size"), [("field", 1), ("attribute", 3)])
def test_removals_are_accepted(start, monkeypatch, change, size):
    monkeypatch.setattr(classes, "BY_TYPE", {})
    monkeypatch.setattr(classes, "BY_NAME", {})
    changes = []

    class Jobs(raftd.ReplicatedSet):
        def __init__(self):
            super().__init__()
            if "attribute" in changes:
                self.token = uuid.uuid4().hex

    def job():
        fields = ["id", *[("owner", int, 0)] * ("field" in changes)]
        kind = raftd.storable(dataclasses.make_dataclass("Job", fields, frozen=True))
        return kind(*[1] * len(fields))

    item = job()
    cluster = start(Jobs, size)
    cluster[1].add(item)
    cluster.sync()
    store = cluster.node(1)._node._member.store
    monkeypatch.setattr(type(store.kv), "free_bytes", lambda _: 0)
    changes.append(change)
    item = job()
    for each in range(1, size + 1):
        cluster.restart(each)
    cluster[1].discard(item)
    cluster[1].clear()
    values = initialize_command([["other", "1", None]])
    for write, argument in (cluster[1].add, item), (cluster.node(1).propose, values):
        with pytest.raises(raftd.AdminError) as refused:
            write(argument)
        assert refused.value.code == Code.QUOTA
