"""A program without a field makes an instance, after the default of that field has changed.

The oracle: it equals the one that a method makes, wherever it was made. A stored value keeps its
own field, even if the default changes between reading it and writing it back. A carried default
blocks neither a start, a call nor an export, and one member alone cannot change it.
"""

import pickle
from importlib import import_module
from importlib.util import find_spec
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
            vars(self).update({names})

    @raftd.replicated
    def others(self, given):
        found = dict(argument=given, attribute=self.plain[0], item=self.queue[0])
        return [place for place, value in found.items() if value != Item(1)]

    @raftd.replicated
    def drop(self): self.known = None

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


# Hooks that make an instance, and a release with a second version of them and a new field.
_HOLDERS = """
Tag = dataclasses.make_dataclass("Tag", ["a"])
raftd.storable(Tag, encode=lambda tag: {made}, decode=lambda data: Tag({read}))
Box = dataclasses.make_dataclass("Box", ["item"])
raftd.storable(Box, encode=lambda box: box.item.a, decode=lambda a: Box(Item(a=a)))
if {is_next}: raftd.storable(Box, version=2, encode=lambda box: box.item, decode=Box)

@raftd.storable
@dataclasses.dataclass
class Holder:
    if {is_next} and Item.__hash__: item: Item = Item(a=1)
    if {is_next}: items: tuple = (Item(a=1),)
"""
_HOOKS = {"Item(a=tag.a)": "data.a", "{'all': [Item(a=tag.a)]}": "data['all'][0].a"}

_NESTED = """
class Part(raftd.Replicated):
    def __init__(self):
        if {has_field}: self.item = Item(a=1)

class Root(raftd.Replicated):
    def __init__(self): self.part = Part()

    @raftd.replicated
    def renew(self): self.part = Part()
"""


def sources(kind, history, names="{}"):
    """Return the three releases."""
    found = []
    for number, field in enumerate((*HISTORIES[history], None)):
        inner = [Field("a", "0"), Field("x", str(number))][: 1 if field is None else 2]
        outer = [Field("a"), *([] if field is None else [Field("b", type="typing.Any", **field)])]
        records = kinds.record("frozen dataclass", inner, name="Inner"), kinds.record(kind, outer)
        found.append("\n".join([*records, _ROOT.format(is_last=field is None, names=names)]))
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
    first, second, last = sources(kind, history, "{'log.level': 1, 'a b': 1}")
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
    (program := reader.program).enter()
    value = reader.root.held["old"]
    cluster.call(reader, "drop")
    _roll_out(cluster, second, cluster.nodes)
    reader.start(program, reader.checkpoint())
    cluster.call(reader, "held.set", "copy", value)
    if (found := cluster.call(other, "held.pop", "copy")).b != 1:
        raise Wrong(f"it has become {found}")


def _after_removal(kind, history, made="Item(a=tag.a)"):
    """Return a cluster that has lost the field, its release, and the next one."""
    first, second, last = sources(kind, history)
    now, later = (last + _HOLDERS.format(made=made, read=_HOOKS[made], is_next=n) for n in (0, 1))
    cluster = Cluster(first)
    for source in second, now:
        _roll_out(cluster, source, cluster.nodes)
    return cluster, now, later


def _made_by_hooks(kind, history, made):
    cluster, source, _ = _after_removal(kind, history, made)
    node = cluster.nodes[0]
    for call in ["held.set", "tag", node.program.enter().Tag(1)], ["held.clear"]:
        cluster.call(node, *call)
        _roll_out(cluster, source, [node])


def _in_next_release(kind, history):
    cluster, _, source = _after_removal(kind, history)
    _roll_out(cluster, source, [node := cluster.nodes[0]])
    module = node.program.enter()
    for value in module.Holder(), module.Box(node.root.queue[0]):
        cluster.call(node, "held.set", "new", value)
        node.program.enter()
        cluster.call(node, "held.set", "copy", node.root.held["new"])


def _exported(kind, field):
    first, _, last = sources(kind, "constant")
    node, other, _ = (cluster := Cluster(first)).nodes
    cluster.call(node, "held.set", "old", node.program.enter().Item(a=1, b=field))
    _roll_out(cluster, last, [node])
    node.program.enter()
    value, yaml = node.root.held["old"], import_module("yaml")
    if "raftd" in (text := yaml.dump(value)) and field == 1:
        raise Wrong(f"YAML has {text}")
    cluster.call(node, "held.set", "copy", pickle.loads(pickle.dumps(value, 2)))
    if (found := cluster.call(other, "held.pop", "copy")).b != field:
        raise Wrong(f"it has become {found}")


def _canary(kind, history):
    first, second, last = sources(kind, history)
    canary, _, node = (cluster := Cluster(last)).nodes
    for source in first, last:
        _roll_out(cluster, source, cluster.nodes)
    for source in second, last:
        _roll_out(cluster, source, [canary])
        if places := cluster.call(node, "others", node.program.enter().Item(a=1)):
            raise Wrong(f"it is another value as: {places}")


def _hotfix(kind):
    """The last member of a rollback gets another default instead, which a nested object uses."""
    releases = enumerate(sources(kind, "constant"))
    first, second, last = (text + _NESTED.format(has_field=n < 2) for n, text in releases)
    node, *others = (cluster := Cluster(first)).nodes
    for source, nodes in (last, others), (second, [node]), (second, [node]), (second, others):
        _roll_out(cluster, source, nodes)
        cluster.call(node, "renew")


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
    for kind in kinds.RECORDS:
        name = f"an omitted field of a {kind}"
        yield f"{name}: hotfix, constant", _hotfix, (kind,)
        for history in "constant", "nested":
            yield f"{name}: next release, {history}", _in_next_release, (kind, history)
            for made in _HOOKS:
                yield f"{name}: hooks make {made}, {history}", _made_by_hooks, (kind, history, made)
        for history in ["constant"] + ["now random"] * ("tuple" not in kind):
            yield f"{name}: canary, {history}", _canary, (kind, history)
        for field in (1, 7) if find_spec("yaml") else ():
            yield f"{name}: exported with {field}", _exported, (kind, field)
