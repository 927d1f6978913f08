"""A program without a field makes an instance, after the default of that field has changed.

The oracle: it equals the one that a method makes, wherever it was made. A stored value keeps its
own field, even if the default changes between reading it and writing it back.
"""

from itertools import product

from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program, Wrong
from tests.objects.changes.kinds import Field

_ROOT = """
class Root(raftd.Replicated):
    def __init__(self):
        self.held, self.seen = raftd.ReplicatedDict(), raftd.ReplicatedSet()
        if {is_last}:
            self.plain, self.queue = [Item(1)], raftd.ReplicatedQueue([Item(1)])
            self.known = raftd.ReplicatedSet([Item(1)] if Item.__hash__ else [])

    @raftd.replicated
    def others(self, given):
        found = dict(argument=given, attribute=self.plain[0], item=self.queue[0])
        return [place for place, value in found.items() if value != Item(1)]

    @raftd.readonly
    def make(self): return Item(1)

    @raftd.readonly
    def fail(self): raise ValueError(Item(1))
""".replace("Item(1)", "Item(a=1)")

# The field in two releases; a third one removes it.
HISTORIES = {
    "required": ({}, {"default": "2"}),
    "constant": ({"default": "1"}, {"default": "2"}),
    "random": ({"factory": "uuid.uuid4"}, {"default": "2"}),
    "now random": ({"default": "1"}, {"factory": "uuid.uuid4"}),
    "nested": ({"default": "Inner()"}, {"default": "Inner()"}),
}


def sources(kind, history):
    """Return the three releases."""
    found = []
    for number, field in enumerate((*HISTORIES[history], None)):
        inner = [Field("a", "0"), Field("x", str(number))][: 1 if field is None else 2]
        outer = [Field("a"), *([] if field is None else [Field("b", type="typing.Any", **field)])]
        records = kinds.record("frozen dataclass", inner, name="Inner"), kinds.record(kind, outer)
        found.append("\n".join([*records, _ROOT.format(is_last=field is None)]))
    return found


def _roll_out(cluster, source, nodes):
    for node in nodes:
        node.start(Program(source), node.checkpoint())
        cluster.prepare(node)


def _new_instance(kind, history, upgraded):
    first, second, last = sources(kind, history)
    cluster = Cluster(first)
    _roll_out(cluster, second, cluster.nodes)
    _roll_out(cluster, last, cluster.nodes[:upgraded])
    node = cluster.nodes[0]
    item = node.program.enter().Item(a=1)
    if upgraded == 3 and (places := cluster.call(node, "others", item)):
        raise Wrong(f"it is another value as: {places}")
    if item.__hash__:
        cluster.call(node, "seen.add", item)
        if item not in node.root.seen or item not in node.root.known:
            raise Wrong("a set lacks the item that was added")


def _unstored(kind, history):
    first, second, last = sources(kind, history)
    cluster = Cluster(first)
    _roll_out(cluster, second, cluster.nodes)
    for node in cluster.nodes:  # None sends its initial values, as if they exceeded an entry.
        node.start(Program(last), node.checkpoint())
        node.machine.state.sends_initial_values = False
    node, _, other = cluster.nodes
    item = node.program.enter().Item

    def check():
        if places := cluster.call(node, "others", item(a=1)):
            raise Wrong(f"it is another value as: {places}")
        if item.__hash__ and item(a=1) not in node.root.known:
            raise Wrong("a set lacks its initial item")

    check()
    cluster.call(node, "queue.put", item(a=2))
    cluster.call(node, "known.add", 2)
    check()
    other.start(Program(last), other.checkpoint())
    cluster.prepare(other)
    check()


def _written_back(kind, lacking):
    first, second, last = sources(kind, "constant")
    cluster = Cluster(first)
    reader, _, other = cluster.nodes
    cluster.call(other, "held.set", "old", other.program.enter().Item(a=1))
    _roll_out(cluster, last, cluster.nodes[:lacking])
    reader.program.enter()
    value = reader.root.held["old"]
    _roll_out(cluster, second, cluster.nodes[1:])
    cluster.call(reader, "held.set", "copy", value)
    if (found := cluster.call(other, "held.pop", "copy")).b != 1:
        raise Wrong(f"it has become {found}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for kind, members in product(kinds.RECORDS, (1, 3)):
        name = f"an omitted field of a {kind}, on {members} of 3 members"
        yield f"{name}: written back", _written_back, (kind, members)
        for history in HISTORIES:
            if "tuple" not in kind or "random" not in history:
                yield f"{name}: {history}", _new_instance, (kind, history, members)
                if members == 3:
                    yield f"{name}: unstored, {history}", _unstored, (kind, history)
