"""An annotation may name a class that only type checkers import."""

import pytest

import raft
from tests.objects.changes.cluster import Cluster, Program
from tests.unit.raftd.state_machine.test_versioned_applying import Node, Notes, plain

pytestmark = pytest.mark.usefixtures("declared")

PROGRAM = """
import functools, pydantic, raftd
from dataclasses import dataclass, field
from typing import Annotated, NamedTuple
DEFAULT, LIMITS = {}, dict(gt=0)
def make() -> Absent[int]: return DEFAULT
@raftd.storable
@dataclass
class Inner:
    n: Absent | int = DEFAULT
    def __int__(self): return self.n
@raftd.storable
{}
class Root(raftd.Replicated):
    @raftd.replicated
    def add(self) -> Absent:
        self.item = Item()
        return int(self.item.n)
"""

PLAIN = "@dataclass\nclass Item:\n n: Absent = "
MODEL = "class Item(pydantic.BaseModel):\n parent: Item | None = None\n n: object = pydantic.Field"
FACTORIES = ["make", "functools.cache(make)", "functools.partial(make)", "Inner"]
COMPUTED = ["Annotated[int, pydantic.Field(**LIMITS)]", "Annotated[Absent, ' '.join(LIMITS)]"]
FAILING = ["'Item' | None", "Annotated[int, pydantic.Field(**ABSENT)]"]
OWN = PLAIN + "DEFAULT\n def __init__(self, {}n: {} = DEFAULT): self.n = n"
CLASSES = {
    **{f"own {star}{each}": OWN.format(star, each) for each in FAILING for star in ("", "*, ")},
    **{f"tuple {each}": f"class Item(NamedTuple):\n n: {each} = DEFAULT" for each in COMPUTED},
    **{f"dataclass {each}": f"@dataclass\nclass Item:\n n: {each} = DEFAULT" for each in COMPUTED},
    "named tuple": "class Item(NamedTuple):\n n: Absent | int = DEFAULT",
    "dataclass": PLAIN + "DEFAULT",
    "slots": "@dataclass(slots=True)\nclass Item:\n n: absent.Number = DEFAULT",
    "constructor": PLAIN + "DEFAULT\n def __init__(self, n: Absent = DEFAULT): self.n = n",
    "post_init": PLAIN + "DEFAULT\n def __post_init__(self) -> Absent: pass",
    **{f"dataclass {each}": f"{PLAIN}field(default_factory={each})" for each in FACTORIES},
    **{f"model {each}": f"{MODEL}(default_factory={each})" for each in FACTORIES},
}


@pytest.mark.sample(10)
@pytest.mark.parametrize("kind", CLASSES)
def test_members_start_and_follow_a_changed_default(kind):
    old, new = (PROGRAM.format(default, CLASSES[kind]) for default in (1, 2))
    cluster = Cluster(old)
    for node, expected in zip(cluster.nodes, (1, 1, 2), strict=True):
        node.start(Program(new), node.checkpoint())
        cluster.prepare(node)
        assert cluster.call(node, "add") == expected


def test_the_hook_of_a_state_machine_runs():
    finished = []

    class Finishing(Notes):
        def finish(self, context: Absent):  # noqa: F821
            finished.append(context)

    Node(Finishing()).apply(plain(b"a"))
    assert finished


def test_a_storage_is_accepted():
    class Storage(raft.MemStorage):
        def entries(self, low, high, max_size=None) -> list[Absent]:  # noqa: F821
            return super().entries(low, high, max_size)

    assert raft.RaftLog(Storage()).last_index() == 0
