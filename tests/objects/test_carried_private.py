"""The node's own comparisons of values give one answer, with and without a field or its class."""

import pytest

from raftd.objects.state.runner import run_read
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")

_HEADS = {
    "dataclass": "@dataclasses.dataclass(frozen=True)\nclass Job:",
    "slots": "@dataclasses.dataclass(frozen=True, slots=True)\nclass Job:",
    "tuple": "class Job(typing.NamedTuple):",
    "model": "class Job(pydantic.BaseModel, frozen=True):",
}

_SOURCE = """
import dataclasses, functools, typing, pydantic, raftd
from fractions import Fraction

if {is_new}:
    raftd.storable(Fraction, encode=str, decode=Fraction)

@raftd.storable
{head}
    a: int = 1
    if {is_new}:
        b: typing.Any = Fraction(0)

@dataclasses.dataclass(frozen=True)
class Box:
    job: Job

raftd.storable(Box, encode=lambda box: box.job, decode=Box)
raftd.storable(Box, version=2, encode=lambda box: box.missing, decode=Box)

class Worker(raftd.Replicated):
    def __init__(self, job):
        self._job = job

class Root(raftd.Replicated):
    def __init__(self):
        self.jobs, self.worker = raftd.ReplicatedDict(), Worker(Job())
        self._cache, self._last = dict(), [Job()]
        self._look = lambda: self.jobs.items["usual"]

    @functools.cached_property
    def _share(self):
        return self.jobs["share"]

    @raftd.readonly
    def cached(self, key):
        return self._cache.setdefault(key, self.jobs[key])

    @raftd.replicated
    def run(self, code):
        exec(code)
"""


@pytest.fixture(params=_HEADS)
def cluster(request):
    """Return a cluster whose last member was rolled back, and lacks a field and its class."""
    old, new = (_SOURCE.format(head=_HEADS[request.param], is_new=each) for each in (False, True))
    made = Cluster(new)
    run(made, "self.jobs.update(dict(usual=Job(), other=Job(b=Fraction(1)), share=Fraction(2)))")
    made.nodes[2].start(Program(old), made.nodes[2].checkpoint())
    return made


def run(cluster, code):
    cluster.call(cluster.nodes[0], "run", code)  # It compares the digests.
    assert not any(node.failure for node in cluster.nodes)


@pytest.mark.sample(4)
@pytest.mark.parametrize("key", ["usual", "other", "share"])
def test_a_cache_with_a_placeholder_is_hidden_from_calls_and_linearizable_reads(cluster, key):
    old = cluster.nodes[2]
    old.root.cached(key)
    run(cluster, f"self.jobs[{key!r}] = Job(a=5)")
    old.program.enter()
    assert run_read(old.machine.state, "cached", [key], {}).a == 5
    run(cluster, "self._cache.clear()")


def test_a_cached_property_with_a_placeholder_is_invalidated(cluster):
    root = cluster.nodes[2].root
    assert "cannot read" in repr(root._share)
    run(cluster, "self.jobs['share'] = 5; vars(self).pop('_share', None)")
    assert root._share == 5


@pytest.mark.sample(5)
@pytest.mark.parametrize("key", ["usual", "other"])
@pytest.mark.parametrize(
    "code",
    [
        "self.worker = Worker(job)",
        "self._last[0] = job",
        "self.jobs['usual']; self._look(); self.jobs['usual'] = job; self.seen = self._look()",
        "self.box = Box(job)",
        "self.boxes = raftd.ReplicatedSet([Box(job)])",
    ],
)
def test_members_store_the_same(cluster, key, code):
    run(cluster, "del self.jobs['share']")  # The closure gets all items.
    run(cluster, f"job = self.jobs[{key!r}]; {code}")
