"""The attributes of a dataclass that are not fields, whether in a dict or in slots."""

import pytest

from tests.objects.changes import non_fields
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")

TRIALS = [pytest.param(arguments, id=name) for name, _, arguments in non_fields.trials()]

MANGLED = """
import dataclasses, raftd

@raftd.storable({options})
@dataclasses.dataclass
class {name}:
    __slots__ = ("count", "__total")
    count: int
    def __post_init__(self): self.__total = 0
    def add(self):
        self.__total += self.count
        return self.__total

class Root(raftd.Replicated):
    def __init__(self): self.line = {name}(2)
    @raftd.replicated
    def add(self): return self.line.add()
"""


@pytest.mark.sample(9)
@pytest.mark.parametrize("arguments", TRIALS)
def test_an_unchanged_class_behaves_as_in_plain_python(arguments):
    non_fields.run(*arguments)


def test_a_mangled_slot_can_be_renamed_with_its_class():
    cluster = Cluster(MANGLED.format(name="Old", options=""))
    options = "name='Old', renamed={'_New__total': '_Old__total'}"
    for number, node in enumerate(cluster.nodes, 1):
        node.start(Program(MANGLED.format(name="New", options=options)), node.checkpoint())
        assert cluster.call(node, "add") == 2 * number
