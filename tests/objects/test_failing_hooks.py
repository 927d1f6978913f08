"""Unchanged hooks may fail on one host, as when a file is missing there."""

import pytest

from tests.objects.changes import outages
from tests.objects.changes.cluster import Cluster, Program, Refused

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
import raftd
from collections import deque
from fractions import Fraction

def hook(name, convert):
    def run(value):
        if name == {failing!r}:
            raise FileNotFoundError("rates.csv")
        return convert(value)
    return run

raftd.storable(deque, name="Box", encode=list, decode=deque)
raftd.storable(Fraction, encode=hook("encode", str), decode=hook("decode", Fraction))

class Root(raftd.Replicated):
    @raftd.replicated
    def put(self, number):
        self.rate = number and {value}
"""


@pytest.mark.parametrize("value", ["Fraction(1, 3)", "deque([Fraction(1, 3)])"])
@pytest.mark.parametrize("last", [3, 0], ids=["stored", "replaced"])
@pytest.mark.parametrize("hook", ["encode", "decode"])
def test_the_refusal_does_not_claim_that_they_have_changed(hook, last, value):
    working = _SOURCE.format(failing="", value=value)
    cluster = Cluster(working)
    node = cluster.nodes[0]
    for number in (2, last):
        cluster.call(node, "put", number)
    saved = node.checkpoint()
    with pytest.raises(Refused, match=r"raises .*rates\.csv.*before start\(\); if they have"):
        node.start(Program(_SOURCE.format(failing=hook, value=value)), saved)
    node.start(Program(working), saved)
    assert repr(node.root.rate) == (value if last else "0")


@pytest.mark.parametrize(
    ("run", "arguments"), [pytest.param(*trial, id=name) for name, *trial in outages.trials()]
)
def test_no_call_is_skipped(run, arguments):
    run(*arguments)


_REGISTRY = """
import raftd
from fractions import Fraction

raftd.storable(Fraction, encode=lambda rate: root.names[str(rate)], decode=Fraction)

class Root(raftd.Replicated):
    def __init__(self):
        global root
        root, self.names, self.rates = self, {"1/3": "1/3"}, raftd.ReplicatedDict()
    @raftd.replicated
    def put(self): self.rates["a"] = Fraction(1, 3)
    @raftd.replicated
    def forget(self): self.names.clear()
    @raftd.replicated
    def use(self): return self.rates["a"]
"""


def test_an_encode_that_fails_because_of_replicated_data_stops_no_member():
    cluster = Cluster(_REGISTRY)
    for method in "put", "forget":
        cluster.call(cluster.nodes[0], method)
    with pytest.raises(KeyError):
        cluster.call(cluster.nodes[0], "use")
    assert cluster.running() == cluster.nodes
