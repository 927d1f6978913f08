"""A descriptor of a replicated class may fail when it is fetched from the class."""

from contextlib import nullcontext
from dataclasses import make_dataclass

import pytest

import raftd
from raftd.objects.state.visits import LARGE_ITEMS
from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program
from tests.objects.test_former_values import Holder, _running

pytestmark = pytest.mark.usefixtures("declared")


class Field:
    def __init__(self, key):
        self.key = key

    def __get__(self, instance, kind):
        return vars(instance)[self.key]

    def __set__(self, instance, value):
        vars(instance)[self.key] = value

    def __delete__(self, instance):
        del vars(instance)[self.key]


@pytest.mark.parametrize(("name", "key"), [("size", "count"), ("_size", "_size")])
def test_a_constructor_assigns_it_and_a_call_uses_it(member, name, key):
    def init(self):
        self.items = raftd.ReplicatedDict()  # From here on, assignments are checked.
        setattr(self, name, 3)

    body = {name: Field(key), "__init__": init}
    assert member(type("Root", (Holder,), body), 4).call("seen", name) == "3"


def test_the_program_deletes_one_with_a_shared_part(member):
    class Root(Holder):
        _outer = Field("_outer")

    root = member(Root, 4).root
    del root._outer
    assert "_outer" not in vars(root)


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("base", [object, dict])
def test_a_read_caches_a_value_that_has_one(member, base, version):
    value = type("Sized", (base,), {"size": Field("size")})()
    value.size = 3
    node = member(Holder, version)
    node.root.look(lambda o: o._inner.append(value))
    assert node.call("seen", "_inner") == "[]"


@pytest.mark.parametrize("version", [3, 4])
def test_a_read_changes_a_container_that_has_one(member, version):
    class Rows(list):
        size = Field("size")

    class Root(Holder):
        def __init__(self):
            self._rows = Rows()
            self._rows.size = 3

    node = member(Root, version)
    node.root.look(lambda o: o._rows.append(1))
    with pytest.raises(TypeError) if version == 3 else nullcontext():  # As on members of 0.3.0.
        assert node.call("seen", "_rows") == "[]"


def _new_job():
    kind = raftd.storable(make_dataclass("Job", ["size"]))
    kind.size = Field("size")
    return kind(3)


@pytest.mark.parametrize("version", [2, 3, 4])
def test_a_cache_that_holds_one_is_reset_with_its_flag(member, version):
    class Root(Holder):
        def __init__(self):
            self._jobs, self._is_built = [], False

    node, job = member(Root, version), _new_job()
    node.root.look(lambda o: (o._jobs.append(job), setattr(o, "_is_built", True)))
    node.call("seen", "_is_built")
    assert node.root.look(lambda o: (o._jobs, o._is_built)) == ([], False)


def test_a_call_at_version_3_misses_one_that_a_running_read_has_added(member):
    job, other = _new_job(), raftd.storable(make_dataclass("Other", []))()

    class Root(Holder):
        def __init__(self):
            self._jobs = dict.fromkeys(range(LARGE_ITEMS + 1), other)

    with _running(node := member(Root, 3), "read", lambda o: o._jobs.__setitem__(-1, job)):
        assert "Job" not in node.call("seen", "_jobs")


def test_a_callback_at_version_3_reads_another_object_that_holds_one(member):
    class Root(Holder):
        def __init__(self):
            self._jobs = [_new_job()]

    class Caller(raftd.Replicated):
        @raftd.replicated
        def notify(self):
            node.root.look(lambda o: o._jobs.append(1))

    node = member(Root, 4)
    member(Caller, 3).call("notify")
    assert node.call("seen", "_jobs") == "[Job(size=3)]"


_LATE = """
from tests.objects.test_instance_descriptors import Field

@raftd.storable
@dataclasses.dataclass
class Job:
    size: int = {}

Job.size = Field("size")

class Root(raftd.Replicated):
    @raftd.replicated
    def reset(self):
        self.job = Job()
"""


def test_a_field_gets_one_after_its_declaration_and_has_a_new_default():
    old, new = (kinds.HEAD + _LATE.format(default) for default in (3, 5))
    cluster = Cluster(old)
    cluster.nodes[2].start(Program(new), cluster.nodes[2].checkpoint())
    cluster.call(cluster.nodes[0], "reset")
    assert [node.root.job.size for node in cluster.nodes] == [3, 3, 3]
