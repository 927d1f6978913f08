"""A method makes a nested object with a private instance, while a default differs."""

import pytest

from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
RETRIES = {default}

@raftd.storable
@dataclasses.dataclass
class Job:
    retries: int = RETRIES

class Worker(raftd.Replicated, local={0}):
    def __init__(self, *retries):
        self._job = Job(*retries)

class Root(raftd.Replicated):
    def __init__(self):
        self.worker = Worker({1})

    @raftd.replicated
    def reset(self):
        self.worker = Worker({2})
"""


def retries_after_reset(*case):
    old, new = (kinds.HEAD + _SOURCE.format(*case, default=each) for each in (3, 5))
    cluster = Cluster(old)
    cluster.nodes[2].start(Program(new), cluster.nodes[2].checkpoint())
    cluster.call(cluster.nodes[0], "reset")  # It compares the digests.
    return [node.root.worker._job.retries for node in cluster.nodes]


@pytest.mark.parametrize("case", [(["_job"], "", ""), ([], "RETRIES", "RETRIES")], ids=str)
def test_with_the_remedies_each_member_keeps_its_value(case):
    assert retries_after_reset(*case) == [3, 3, 5]


@pytest.mark.parametrize("argument", ["", "3"])
def test_a_change_from_the_own_default_to_the_recorded_one_is_stored(argument):
    assert retries_after_reset([], "5", argument) == [3, 3, 3]
