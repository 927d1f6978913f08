"""A member that lacks classes or fields, and only keeps or moves their values.

The oracle: it starts, applies each call, and has the rows and the digest of the other members.
It stops only at an argument in a later version of hooks that it lacks, and goes on with them.
"""

import copy
import random
from contextlib import suppress
from importlib.util import find_spec

from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong

NAME = "a member lacks classes."
STEPS = 12

_FURTHER = {
    "dataclass by identity": ("@dataclasses.dataclass(eq=False)", "", True),
    "pydantic model with extras": ("", "pydantic.BaseModel, frozen=True, extra='allow'", True),
}
_RECORDS = {
    kind: form
    for kind, form in (kinds.RECORDS | _FURTHER).items()
    if "pydantic" not in kind or find_spec("pydantic")
}
_HOOKS = {  # The data of an instance ``x``, and its first field from the data ``d``.
    "hooks": ("x.a", "d"),
    "hooks with a tuple": ("(x.a,)", "d[0]"),
    "hooks that change their argument": ("{'z': x.a, 'y': 0}", "d.pop('z')"),
}
_SCALARS = "None", "None", "1", "2", "-1", "-2", "'a'", "'é'", "b'a'", "Decimal('1.50')"

_ROOT = """
@raftd.storable
@dataclasses.dataclass(frozen=True)
class Carrier:
    a: int = 0
    {field}

class Root(raftd.Replicated):
    def __init__(self):
        self.held, self.calls = None, 0
        self.dict, self.set = raftd.ReplicatedDict(), raftd.ReplicatedSet()
        self.queue = raftd.ReplicatedQueue()

    @raftd.replicated
    def run(self, code):
        exec(code, globals() | locals())
        self.calls += 1
"""


class _Class:
    """A class whose second release adds a field, a member or a version of hooks."""

    def __init__(self, name, chance):
        self.name, self.kind = name, chance.choice([*_RECORDS, *kinds.ENUMS, *_HOOKS])
        self.is_hashable = self.kind not in _RECORDS or _RECORDS[self.kind][2]
        self.hashes_second, self._default = True, "None"
        if "dataclass" in self.kind and chance.random() < 0.4:
            self.hashes_second = False
            option = chance.choice(["hash", "compare"])
            self._default = f"dataclasses.field(default=None, {option}=False)"

    def members(self, release):
        return ["AB", "ABC" if "Int" in self.kind else "ACB"][release]

    def source(self, release):
        name, kind = self.name, self.kind
        if kind in kinds.MIXINS:
            start, form = kinds.MIXINS[kind]
            members = [f"    {each} = {form.format(ord(each))}" for each in self.members(release)]
            return "\n".join(["@raftd.storable", f"class {name}{start}", *members])
        if kind in kinds.ENUMS:
            return f"{name} = raftd.storable(enum.{kind}({name!r}, {[*self.members(release)]}))"
        decorator, bases, _ = _RECORDS.get(kind, _RECORDS["frozen dataclass"])
        lines = ["import pydantic" * ("pydantic" in kind), decorator, f"class {name}({bases}):"]
        lines += ["    a: typing.Any", f"    b: typing.Any = {self._default}" * release]
        if "dataclass" in kind and "slots" not in kind:
            lines.append("    def __post_init__(self): vars(self)['derived'] = 1")
        if kind in _RECORDS:
            return "\n".join([*lines, f"raftd.storable({name})"])
        versions = [_HOOKS[kind], ("(x.a, x.b)", "*d")][: release + 1]
        for number, (data, fields) in enumerate(versions, 1):
            hooks = f"encode=lambda x: {data}, decode=lambda d: {name}({fields})"
            lines.append(f"raftd.storable({name}, version={number}, {hooks})")
        return "\n".join(lines)


class Run:
    def __init__(self, seed):
        self._chance = chance = random.Random(f"missing {seed}")
        self._classes = [_Class(f"C{n}", chance) for n in range(chance.randint(2, 4))]
        self._alike = self._default_and_siblings(seed)
        self._release, self._stored, self._items = 0, [], []
        self._cluster = Cluster(self._source())
        self._caller, _, self._lacking = self._cluster.nodes

    def run(self):
        chance, cluster = self._chance, self._cluster
        self._fill()
        self._release = 1
        for node in cluster.nodes:
            node.start(Program(self._source()), node.checkpoint())
        cluster.record(self._caller)
        self._fill()
        carried = ", ".join(["None", *self._siblings(4, 0, True)])
        self._call("run", f"self.carriers = [Carrier(b=each) for each in [{carried}]]")
        self._call("run", f"self.alike = [Carrier(b=each) for each in [{', '.join(self._alike)}]]")
        self._restart(self._lacking.checkpoint())
        moves = [self._keep, self._take, self._take, self._replay, self._snapshot, self._compare]
        for _ in range(STEPS):
            chance.choice(moves)()
            if self._lacking.failure:
                raise Wrong(f"a member has stopped: {self._lacking.failure}")
            if _rows(self._lacking) != _rows(self._caller):
                raise Wrong("verify agrees on different rows")

    def _source(self, missing=(), older=()):
        present = [each for each in self._classes if each not in missing]
        sources = [each.source(0 if each in older else self._release) for each in present]
        field = f"b: object = {self._alike[0]}" if self._release and not missing else ""
        return "\n".join([kinds.HEAD, *sources, _ROOT.format(field=field)])

    # --- values, as expressions -----------------------------------------------------------------

    def _default_and_siblings(self, seed):
        """Return the default of the carried field, and values that may equal it."""
        other = copy.copy(self)
        other._chance, other._release = random.Random(f"default {seed}"), 1
        other._classes = [each for each in self._classes if "identity" not in each.kind]
        if other._chance.random() < 0.7:
            return other._siblings(4, 0, True)
        return other._chance.sample(["None", "1", "1.0", "Decimal('1.00')", "-1", "-2"], 4)

    def _value(self, depth, is_key):
        chance = self._chance
        roll = chance.random()
        if depth < 0 or roll < 0.25:
            return chance.choice(_SCALARS)
        if depth == 0 or roll < 0.7:
            return self._siblings(1, depth, is_key)[0]
        return self._container(depth, is_key)

    def _container(self, depth, is_key):
        hashed = ["frozenset({})"] + ["set({})", "dict.fromkeys({})"] * (not is_key)
        others = ["tuple({})"] + ["{}", "dict(zip('zyxwvu', {}))"] * (not is_key)
        form = self._chance.choice(hashed * 2 + others)
        is_key = is_key or form in hashed
        items = self._siblings(self._chance.randint(1, 4), depth - 1, is_key)
        return form.format(f"[{', '.join(items)}, {self._value(depth - 1, is_key)}]")

    def _siblings(self, count, depth, is_key):
        """Return instances of one class, which often share their first field."""
        chance = self._chance
        if not (usable := [each for each in self._classes if each.is_hashable or not is_key]):
            return chance.choices(_SCALARS, k=count)
        chosen = chance.choice(usable)
        if chosen.kind in kinds.ENUMS:
            names = [f"{chosen.name}.{member}" for member in chosen.members(self._release)]
            most = 2 if "Flag" in chosen.kind else 1
            return ["|".join(chance.choices(names, k=most)) for _ in range(count)]
        firsts, found = [self._value(depth - 1, is_key) for _ in range(2)], []
        for _ in range(count):
            has_second = self._release and chance.random() < 0.7
            is_hashed = is_key and chosen.hashes_second
            second = f", b={self._value(depth - 1, is_hashed)}" if has_second else ""
            second += f", extra={chance.choice(_SCALARS)}" * ("extras" in chosen.kind)
            found.append(f"{chosen.name}(a={chance.choice(firsts)}{second})")
        return found

    # --- moves ----------------------------------------------------------------------------------

    def _call(self, *call):
        return self._cluster.call(self._caller, *call)

    def _fill(self):
        for key in "ab":
            value, item = self._container(self._chance.randint(1, 3), False), self._value(2, True)
            self._stored += [value, item]
            self._items.append(item)
            places = f"self.held = self.{key}{self._release} = self.dict['{key}{self._release}']"
            self._call(
                "run", f"{places} = {value}; self.queue.put(self.held); self.set.add({item})"
            )

    def _key(self):
        return self._chance.choice(["a0", "b0", "a1", "b1"])

    def _restart(self, disk):
        chance, classes = self._chance, self._classes
        missing = chance.sample(classes, chance.randint(1, len(classes)))
        older = [each for each in classes if each.kind in _RECORDS and chance.random() < 0.5]
        try:
            self._lacking.start(Program(self._source(missing, older)), disk)
        except Refused as refusal:
            raise Wrong(f"it is refused: {refusal}") from None
        self._cluster.catch_up(self._lacking)
        stops = [f"an argument needs {each.name}.version 2," for each in missing]
        if any(text in self._lacking.failure for text in stops):  # As the manual says.
            self._lacking.start(Program(self._source()), disk)
            self._cluster.catch_up(self._lacking)
            self._lacking.start(Program(self._source(missing, older)), self._lacking.checkpoint())
        self._cluster.record(self._caller)

    def _keep(self):
        self._call("run", self._chance.choice(["pass", "self.held = None"]))

    def _compare(self):
        answers = "list(map(self.carriers.count, self.carriers)), len(set(self.carriers))"
        self._call("run", f"self.held = [{answers}]")
        self._call("run", "self.held = [Carrier() in {each} for each in self.alike]")

    def _take(self):
        calls = [["queue.get"], ["queue._take"], ["set._pop_last"], ["dict.pop", self._key()]]
        with suppress(IndexError, KeyError):  # It is empty.
            self._call(*self._chance.choice(calls))

    def _replay(self):
        """Let it apply an argument that was accepted while it was down, and had all classes."""
        chance, node = self._chance, self._lacking
        node.is_up, node.announced = False, self._caller.announced
        source = chance.choice([chance.choice(self._stored), self._value(2, False)])
        value = eval(source, vars(self._caller.program.enter()))
        key = self._key()
        for _ in range(2):
            call = chance.choice([["dict.set", key], ["dict.setdefault", key], ["queue.put"]])
            self._call(*call, value)
        item = eval(chance.choice(self._items), vars(self._caller.program.enter()))
        self._call("set.discard", item)
        self._restart(node.checkpoint())

    def _snapshot(self):
        self._restart(self._caller.checkpoint())


def _rows(node):
    """Leave out the samples and the note of hooks, which only members with the hooks can write."""
    rows = [(key, row) for key, row in node.records() if not key.startswith(b"s")]
    return [(key, row.replace(b',"$raftd.exact":true', b"")) for key, row in rows]


def run(seed):
    Run(seed).run()
