"""Schemas with rows of release 0.3.0, and with many classes."""

import weakref

import pytest

from raftd.objects.apply import abilities, initial, recording
from raftd.objects.format.codec import decode
from raftd.objects.state.runner import listing_at
from raftd.state_machine.catalog import features_of
from raftwire.proto.peer_pb2 import MachineSupport
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")

_JOBS = """
import dataclasses, enum, raftd
@raftd.storable
@dataclasses.dataclass
class Job: a: int; {}
Root = raftd.ReplicatedDict
"""


def test_a_client_lists_a_field_that_was_added_before_the_schema_with_its_recorded_value():
    cluster = Cluster(_JOBS.format(""), 3)
    node = cluster.nodes[0]
    cluster.call(node, "set", "old", node.program.enter().Job(1))
    node.start(Program(_JOBS.format("b: int = 2")), node.checkpoint())
    node.raise_version(4)
    node.apply(recording.next_command(node.machine.state, [node.announced]))
    answer = b"".join(listing_at(node.machine.state, "items", "values").json())
    client = Program(_JOBS.format("b: int = 9")).enter()
    assert decode(answer) == [client.Job(1, 2)]


def test_many_schemas_take_several_entries(monkeypatch):
    monkeypatch.setattr(recording, "COMMAND_BYTES", 1000)
    enums = "for n in range(20): raftd.storable(enum.Enum(f'E{n}', list('abcdefghijklmnop')))"
    cluster = Cluster(_JOBS.format("") + enums)
    assert len(cluster.nodes[0].machine.state.schemas) == 21
    assert max(map(len, cluster._log)) < 1100
    assert b"Job" in cluster._log[0]


def test_no_cache_keeps_the_features_of_an_earlier_process():
    own, other = features_of(MachineSupport(name=k, features=[f"{k}() 1"]) for k in "ab").values()
    for parse in (abilities._announced, recording.announced, initial.announced):
        assert parse(other) is parse(other)
    assert initial._partial(own, other) is initial._partial(own, other)
    gone = weakref.ref(other)
    del other
    assert gone() is None
