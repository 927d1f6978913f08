"""Features that exceed a frame, and schemas that exceed an entry, on real nodes."""

import dataclasses

import pytest

import raftd
import raftd.testing
from raftwire.limits import KIB, MIB

pytestmark = pytest.mark.usefixtures("declared")


def start(machine=raftd.ReplicatedSet, size=1, **options):
    return raftd.testing.Cluster(machine, size, fsync="unsafe-never", **options)


def declare(name, default):
    fields = [("key", str), ("text", str, default)]
    return raftd.storable(dataclasses.make_dataclass(name, fields, frozen=True))


def state_of(cluster):
    return cluster[1]._raftd.state


def with_features(*sizes):
    """Return a state machine whose instances have features of these sizes, in turn."""
    left = list(sizes)

    class Machine(raftd.StateMachine):
        name = "large"

        def apply(self, context, command):
            return command

        def features(self):
            return ["x" * left.pop(0)]

    return Machine


@pytest.mark.long
@pytest.mark.parametrize("sizes", [[3 * MIB] * 3, [400 * KIB, 400 * KIB, 7500 * KIB]])
def test_features_that_together_exceed_a_frame_are_recorded(sizes):
    with start("log", 3, max_cluster_version=1) as cluster:
        for id, size in enumerate(sizes, 1):
            cluster.restart(id, objects={"large": with_features(size)}, max_cluster_version=4)
        catalog = cluster.node(1)._node._access.running().versions._applier.catalog
        cluster.wait_for(lambda: len(catalog.features) == 3)
        cluster.node(1).propose(b"after")


def test_features_above_a_frame_are_refused_except_on_a_single_member():
    with start(with_features(9 * MIB)) as cluster:
        cluster.node(1).propose(b"alone")
    with start(with_features(1, 1, 1, 9 * MIB), 3) as cluster:
        with pytest.raises(raftd.CannotApply, match="the features of this node"):
            cluster.restart(3)
        cluster.node(1).propose(b"after")


def test_no_schema_is_recorded_while_those_of_a_member_exceed_a_frame():
    job = declare("Job", "")
    declare("Page", "x" * 5 * MIB)
    with start(size=2) as cluster:
        assert cluster[1].add(job("a"))
        declare("Page", "")
        cluster.restart(1)
        assert cluster[1].add(job("b"))
        assert not state_of(cluster).schemas
        cluster.restart(2)
        cluster.wait_for(lambda: len(state_of(cluster).schemas) == 2)
        declare("Book", "x" * 5 * MIB)
        with pytest.raises(raftd.CannotApply, match=r"smaller classes.*nothing was changed"):
            cluster.restart(2)


@pytest.mark.parametrize("setting", ["max_entry_bytes", "max_pending_bytes"])
def test_only_the_schema_that_exceeds_an_entry_is_left_out(setting, caplog):
    for number in range(20):
        declare(f"Job{number}", "")
    page = declare(setting, "x" * KIB)
    with start(**{setting: 2 * KIB}) as cluster:
        assert cluster[1].add(page("a", ""))
        cluster.wait_for(lambda: len(state_of(cluster).schemas) == 20)
        assert state_of(cluster).sends_initial_values
    assert f"the schema of {setting} needs an entry of" in caplog.text


def test_a_recorded_class_that_outgrows_an_entry_is_refused_until_the_limit_is_raised():
    job = declare("Job", "")
    with start(max_entry_bytes=KIB) as cluster:
        cluster[1].add(job("a"))
        declare("Job", "x" * KIB)
        with pytest.raises(raftd.CannotApply, match=r"schema of Job .* raise max_entry_bytes"):
            cluster.restart(1)
        cluster.restart(1, max_entry_bytes=2 * KIB)
        cluster.wait_for(lambda: state_of(cluster).schemas["Job"].number == 2)


@pytest.mark.long
def test_outdated_keys_that_together_exceed_an_entry_are_corrected():
    job, keys = declare("Job", "old"), [letter * 800 * KIB for letter in "abc"]
    with start(max_cluster_version=3) as cluster:
        for key in keys:
            cluster[1].add(job(key))
        job = declare("Job", "new")
        cluster.restart(1, max_cluster_version=4)
        cluster.wait_for(lambda: all(job(key, "old") in cluster[1] for key in keys))
