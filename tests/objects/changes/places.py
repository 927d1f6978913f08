"""The source of a replicated object with every place in which a value can be."""

from typing import NamedTuple


class Place(NamedTuple):
    """Expressions for what a method does there. Values are kept in the order of insertion."""

    initial: str
    add: str
    values: str = "list(self.held)"
    clear: str = "self.held.clear()"
    is_hashed: bool = False
    is_ordered: bool = True
    item: str = "value"  # Of a ReplicatedSet: the item that holds the value.


def _in_set(item, value, is_hashed=True):
    values = f"[{value} for item in self.held]"
    add = f"self.held.add({item})"
    return Place("raftd.ReplicatedSet()", add, values, is_hashed=is_hashed, item=item)


_DICT = {"add": "self.held[str(len(self.held))] = value", "values": "list(self.held.values())"}

PLACES = {
    "attribute": Place("None", "self.held = value", "[self.held][self.held is None :]", "pass"),
    "list": Place("[]", "self.held.append(value)"),
    "dict": Place("{}", **_DICT),
    "field of a class": Place(
        "Outer([])", "self.held.inner.append(value)", "self.held.inner[:]", "self.held.inner = []"
    ),
    "set": Place("set()", "self.held.add(value)", is_hashed=True, is_ordered=False),
    "key": Place("{}", "self.held[value] = 1", is_hashed=True),
    "ReplicatedDict": Place("raftd.ReplicatedDict()", **_DICT),
    "ReplicatedQueue": Place(
        "raftd.ReplicatedQueue()", "self.held.put(value)", clear="self.held.items.clear()"
    ),
    "ReplicatedSet": _in_set("value", "item"),
    "tuple in a ReplicatedSet": _in_set("(1, value)", "item[1]"),
    "data of hooks in a ReplicatedSet": _in_set("Box(value)", "item.part", is_hashed=False),
    "field without a hash in a ReplicatedSet": _in_set(
        "Label(dict(a=value))", "item.part['a']", is_hashed=False
    ),
    "argument": Place("[]", "self.held.append(meaning(value).get('a', 0))", "[]"),
    "result": Place("None", "self.held = build(0)", "[]", "pass"),
}

_FIRST = "build(1), build(2, True)"
ADDED = {
    "": "",
    "list": f"[{_FIRST}]",
    "ReplicatedDict": f"raftd.ReplicatedDict(dict(zip('ab', [{_FIRST}])))",
    "set": f"{{{_FIRST}}}",
    "ReplicatedSet": f"raftd.ReplicatedSet([{_FIRST}])",
}
"""The initial value of an attribute that a release adds together with its change."""

HOLDERS = """
import dataclasses

class Box:
    def __init__(self, part):
        self.part = part

raftd.storable(Box, encode=lambda box: box.part, decode=Box)

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Label:
    part: object = dataclasses.field(hash=False)
"""

_ROOT = """
@raftd.storable
@dataclasses.dataclass
class Outer:
    inner: list

{holders}
class Part(raftd.Replicated):
    def __init__(self):
        self.count = 0
        {nested}

class Root(raftd.Replicated):
    def __init__(self):
        self.held = {place.initial}
        self.part, self.spare = Part(), Part()
        self.offers = 0
        {added}

    @raftd.replicated
    def offer(self, n, fails, length):
        self.offers += 1
        if fails:
            raise ValueError(repr(build(n)) * (length // 20), build(n))
        return "x" * length, build(n)

    @raftd.replicated
    def renew(self, keeps_old):
        self.part, self.spare = Part(), self.part if keeps_old else self.spare

    @raftd.replicated
    def put(self, value):
        {place.add}
        return value if {returns} else None

    @raftd.replicated
    def make(self, n):
        return self.put(build(n))

    @raftd.replicated
    def change(self):
        values = self.values()
        {place.clear}
        for value in values:
            self.put(bump(value))

    @raftd.replicated
    def duplicate(self, way):
        values, ways = self.values(), globals().get("COPIES", [copy.copy])
        {place.clear}
        for value in values:
            self.put(ways[way % len(ways)](value))

    @raftd.replicated
    def examine(self, is_hashable):
        # All that a method can ask about values without naming a field that may change.
        kind, values = type(build(0)), self.values()
        others = [*values[-3:], *map(bump, values[-1:]), *map(copy.copy, values[-1:])]
        others += [build(meaning(value).get("a", 0)) for value in values[-3:]]
        return [
            [[type(value) is kind, value.__class__ is kind] for value in others],
            [[one == other, one != other] for one in others for other in others],
            [other in set(values) for other in others] if is_hashable else [],
        ]

    @raftd.replicated
    def discard(self, value):
        return self.held.discard({place.item})

    def has(self, value):
        return {place.item} in self.held

    @raftd.readonly
    def values(self):
        return {place.values}
"""


def source(name, added="", nested=""):
    assignment = added and f"self.added = {ADDED[added]}"
    return _ROOT.format(
        place=PLACES[name],
        holders=HOLDERS if name.endswith("in a ReplicatedSet") else "",
        returns=name == "result",
        added=assignment,
        nested=nested and f"self.added, self.attempt = {ADDED[nested]}, 'ATTEMPT'",
    )
