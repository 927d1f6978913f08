"""Writes the random classes of a seed as source code, and draws the arguments of their methods.

Each seed uses a random part of `FEATURES`, so that no feature hides the faults of another.
"""

import copy
import datetime
import decimal
import sys
import types
import uuid
import zoneinfo
from dataclasses import dataclass, field

FEATURES = {
    "private": "private and mangled attributes of the outermost object",
    "nested-private": "the same in nested objects",
    "foreign": "objects of undeclared classes in private attributes",
    "resources": "locks, loggers and callbacks",
    "references": "a nested object knows its parent; a table of bound methods",
    "class-values": "attributes that begin as attributes of the class",
    "collections": "the built-in collections",
    "replace": "objects are replaced, swapped and deleted",
    "other-kinds": "an object is replaced by one of another kind",
    "late": "methods create collections in nested objects",
    "conditional": "__init__ sets an attribute only for some arguments",
    "subtle": "deleted attributes are private, or their object moves; only an order changes",
    "order": "methods observe the order of vars(self)",
    "raise": "methods raise after they have changed something",
    "exit": "methods call sys.exit, or ask for too much memory",
    "recursion": "methods recurse deeply",
    "endless": "methods recurse without end, through a built-in function",
    "deep": "values are nested deeply",
    "large": "methods return much",
    "types": "bytes, sets, times, decimals and declared classes",
    "upgrade": "members get a version of the classes with more attributes and fields",
}

COSTLY = {"exit", "recursion", "endless", "deep", "large"}
"""These take much time, so that fewer seeds have them."""

NEED_VERSION_3 = {
    *("foreign", "references", "class-values", "other-kinds", "conditional", "subtle", "types"),
    "upgrade",
}
"""At cluster version 2 these give the results of 0.2.0, which are not those of plain Python."""

DIFFER_IN_0_2_0 = {"nested-private", "late", "order", "exit", "endless", "deep"}
"""With these the members of 0.2.0 differ or stop, so that there is nothing to compare with."""

PRELUDE = """
import collections, copy, dataclasses, enum, logging, sys, threading
from tests.objects import observe

class Oops(Exception):
    pass

@dataclasses.dataclass
class Foreign:
    count: int = 0
    notes: list = dataclasses.field(default_factory=list)

@dataclasses.dataclass
class Record:
    count: int = 0
    notes: list = dataclasses.field(default_factory=list)
    if UPGRADED:
        added: int = 5

class Colour(enum.StrEnum):
    RED = "red"
    GREEN = "green"

Point = collections.namedtuple("Point", "x y")

def descend(levels):
    return descend(levels - 1) + 1 if levels else 0

def endless(item):
    return sorted([item], key=endless)
"""

DECLARED = ("Record", "Colour", "Point")

COLLECTIONS = {
    "ReplicatedDict": ("set(k, x)", "pop(k)", "setdefault(k, x)", "delete(k)", "clear()"),
    "ReplicatedSet": ("add(k)", "add(n)", "discard(k)", "remove(n)", "clear()"),
    "ReplicatedQueue": ("put(x)", "put(n)", "put_many([k, n])"),
    "ReplicatedCounter": ("add(n)", "set(n)"),
}

# For each kind of attribute: its initial value, and statements. `A` stands for the attribute. The
# call may be refused if a statement begins with `?`; it must never be lost.
KINDS = {
    "number": ("seed", ["A += n", "A = n", "self.total += A", "del A", "A = A % 2 == 0"]),
    "list": ("[seed]", ["A.append(x)", "A.pop()", "A.reverse()", "A = A[1:]", "self.spare = A"]),
    "dict": (
        "{'a': [seed]}",
        ["A[k] = x", "A[n] = k", "del A[k]", "A[k] = A.pop(k)", "A.setdefault('a', []).append(n)"],
    ),
    "value": ("None", ["A = x", "A = [x, x]", "A, self.spare = self.spare, A", "?A = object()"]),
    "set": (
        "{'a', 'b'}",
        ["A.add(k)", "A |= {k + 'x', n}", "A.discard(k)", "A = A - {k}", "order += A | {k}"],
    ),
    "record": ("Record(seed)", ["A.count += n", "A.notes.append(x)", "A = Record(n, [(k, n)])"]),
    "foreign": ("Foreign(seed)", ["?A.count += n", "?A.notes.append(k)", "self.total += A.count"]),
    "lock": ("threading.Lock()", ["with A: self.total += 1"]),
    "logger": ("logging.getLogger('generated')", ["A.debug('%s', k)"]),
    "callbacks": ("[[].append]", ["for callback in A: callback(n)"]),
    "handlers": ("{'bump': self.bump}", ["A['bump'](n)"]),
    "chain": ("None", ["?for _ in range(n * 70): A = [A]", "A = A and A[0]"]),
}
_ALWAYS_PRIVATE = ("foreign", "lock", "logger", "callbacks", "handlers")
_UNSEEN = ("lock", "logger", "callbacks", "handlers")
_KINDS_OF = {
    "foreign": ["foreign"],
    "resources": ["lock", "logger", "callbacks"],
    "references": ["handlers"],
    "types": ["set", "record"],
    "deep": ["chain"],
}
_STATEMENTS_OF = {
    "raise": ["if n == 1: raise Oops(k, n)", "1 / (n - 2)", "if n == 3: {}[k]"],
    "exit": ["if n == 1: sys.exit(n)", "if n == 2: bytearray(1 << 60)"],
    "recursion": ["self.total += descend(n * 300)"],
    "endless": ["?if n == 4 and k == 'a': endless(n)"],
    "large": ["result = 'é' * n * 9000"],
}
METHODS = ("m0", "m1", "m2", "m3")


@dataclass
class Class:
    name: str
    base: "Class | None" = None
    attributes: dict = field(default_factory=dict)  # The kind or class of each, by its name.
    lines: list = field(default_factory=list)

    def mangled(self, name):
        return f"_{self.name}{name}" if name.startswith("__") else name

    def seen(self):
        own = [self.mangled(name) for name, kind in self.attributes.items() if kind not in _UNSEEN]
        return [*(self.base.seen() if self.base else ()), *own]


class Program:
    """The classes of a seed. Each has the methods `METHODS`, with the arguments ``k, n, x``."""

    def __init__(self, chance, features):
        self._chance, self.features = chance, features
        base = self._class("Base", None, None)
        leaf = self._class("Leaf", chance.choice([None, base]), None)
        branch = self._class("Branch", chance.choice([None, base]), leaf)
        root = self._class("Root", chance.choice([None, base]), chance.choice([leaf, branch]))
        lines = [line for each in (base, leaf, branch, root) for line in each.lines]
        self.source = PRELUDE + "\n".join(lines) + "\n"

    def _class(self, name, base, child):
        chance, features = self._chance, self.features
        made = Class(name, base)
        private = ("private" if name == "Root" else "nested-private") in features
        kinds = ["number", "number", "list", "dict", "value"]
        kinds += [kind for each in sorted(features) for kind in _KINDS_OF.get(each, ())]
        kinds += list(COLLECTIONS) if "collections" in features else []
        for number in range(chance.randint(1, 4)):
            kind = chance.choice(kinds)
            prefix = chance.choice(["", "_", "__"] if private else [""])
            prefix = prefix or "_" * (kind in _ALWAYS_PRIVATE)
            made.attributes[f"{prefix}{chance.choice('amz')}{name}{number}{kind}"] = kind
        if child is not None:
            made.attributes |= dict.fromkeys(["left", "right"][: chance.randint(1, 2)], child)
        self._write(made, child)
        return made

    def _write(self, made, child):
        chance, features, name = self._chance, self.features, made.name
        names = ["total", "spare", "late", "maybe", *made.seen()]
        lines = [f"class {name}({made.base.name if made.base else 'raftd.Replicated'}):"]
        lines.append(f"  NAMES = {tuple(names)}")
        init = ["super().__init__(seed)" if made.base else "self.total, self.spare = 0, None"]
        for attribute, kind in made.attributes.items():
            if "class-values" in features and kind in ("number", "list") and chance.random() < 0.4:
                lines.append(f"  {attribute} = {KINDS[kind][0].replace('seed', '1')}")
            elif kind is child:
                init.append(f"self.{attribute} = {self._construct(child, chance.randint(0, 2))}")
            else:
                value = f"raftd.{kind}()" if kind in COLLECTIONS else KINDS[kind][0]
                init.append(f"self.{attribute} = {value}")
        if "conditional" in features:
            init.append("if seed == 1: self.maybe = seed")
        init += [
            "self._parent = parent",
            "if UPGRADED: self.added, self._added = 1, 2",
            "if UPGRADED: self.adds = raftd.ReplicatedDict({'a': 3})",
        ]
        lines += ["  def __init__(self, seed=0, parent=None):", *(f"    {line}" for line in init)]
        for method in METHODS:
            body = [self._statement(made, child, method) for _ in range(chance.randint(1, 4))]
            lines += ["  @raftd.replicated", f"  def {method}(self, k, n, x):"]
            lines.append("    result, order = self.total, []")
            for line in body:
                lines += ["    allow_refusal()"] * line.startswith("?")
                lines.append(f"    {line.lstrip('?')}")
            lines.append("    return [result, order]")
        made.lines = [*lines, _COMMON.format(order="order" in features)]

    def _construct(self, child, seed):
        return f"{child.name}({seed}{', self' * ('references' in self.features)})"

    def _statement(self, made, child, method):
        chance, features = self._chance, self.features
        general = ["result = x", "self.total += n"]
        general += [line for each in sorted(features) for line in _STATEMENTS_OF.get(each, ())]
        if made.base:
            general.append(f"super().{method}(k, n, x)")
        if "references" in features and made.name != "Base":
            general.append("if self._parent is not None: self._parent.bump(n)")
        if "late" in features or ("collections" in features and made.name == "Root"):
            general += [f"self.late = raftd.{chance.choice(list(COLLECTIONS))}()"] * 3
        if chance.random() < 0.3:
            return chance.choice(general)
        attribute, kind = chance.choice(list(made.attributes.items()))
        if kind is child:
            choices = self._child_statements(made, child)
        elif kind in COLLECTIONS:
            choices = [f"A.{call}" for call in COLLECTIONS[kind]]
            if "replace" in features:
                choices.append(f"A = raftd.{kind}()")
            if "other-kinds" in features and attribute[0] != "_":
                choices.append(f"A = raftd.{chance.choice(list(COLLECTIONS))}()")
                choices = [line for line in choices if not line.startswith("A.")] + [
                    f"if type(A).__name__ == {kind!r}: A.{call}" for call in COLLECTIONS[kind]
                ]
        else:
            choices = KINDS[kind][1]
            if "class-values" in features or (attribute[0] == "_" and "subtle" not in features):
                choices = [line for line in choices if line != "del A"]
            if "subtle" not in features and attribute[0] == "_":
                choices = [line for line in choices if line != "A[k] = A.pop(k)"]
        if "subtle" not in features and "replace" in features and made.name != "Root":
            choices = [line for line in choices if not line.endswith("del A")]
        return chance.choice(choices).replace("A", f"self.{attribute}")

    def _child_statements(self, made, child):
        chance, features = self._chance, self.features
        choices = [f"A.{method}(k, n, copy.deepcopy(x))" for method in METHODS[:2]]
        choices.append("A.bump(n)")
        if "replace" in features:
            may_refuse = "?" * ("foreign" in features)
            choices += [f"{may_refuse}A = {self._construct(child, seed)}" for seed in "0n"]
            choices += ["if n == 4: A = None", "if n == 4: del A", "?self.spare = A"]
            if "right" in made.attributes:
                choices.append(f"{may_refuse}self.left, self.right = self.right, self.left")
        if "other-kinds" in features:
            choices.append(f"if n > 2: A = raftd.{chance.choice(list(COLLECTIONS))}()")
        return choices


_COMMON = """
  def bump(self, n):
    self.total += n
  @raftd.replicated
  def look(self):
    order = observe.names(self) if {order} else []
    return [observe.show(self, order), order]
  @raftd.readonly
  def peek(self):
    return [observe.show(self), observe.names(self) if {order} else []]
  def getter(self):
    return observe.show(self)
  if UPGRADED:
    @raftd.replicated
    def use_added(self, k, n, x):
      self.added += n
      self.adds.set(k, self._added)
      return [[self.added, list(self.adds.copy().values())], []]
"""


def load(code, raftd, *, upgraded=False, allow_refusal=lambda: None):
    """Run the source of a program with this stand-in for the package; return its module."""
    module = types.ModuleType("generated")
    vars(module).update(raftd=raftd, UPGRADED=upgraded, allow_refusal=allow_refusal)
    sys.modules["generated"] = module
    exec(code, vars(module))
    return module


def declare(module):
    """Make the classes of this module those that stored values are given."""
    for name in DECLARED:
        module.raftd.storable(getattr(module, name))


def draw_arguments(chance, features):
    """Return a function that makes the arguments ``k, n, x`` from the classes of a module."""
    key, number = chance.choice(["a", "b", "c", "ключ"]), chance.randint(0, 4)
    make = _draw_value(chance, "types" in features, 2)
    return lambda module: [key, number, make(module)]


_PLAIN = [None, True, 0, -1, 2**70, 1.0, -0.0, "", "text", "текст", "\ud800", "a\nb", {"$raftd": 1}]
# This local time occurs twice in Berlin.
_TWICE = datetime.datetime(2030, 10, 27, 2, 30)  # noqa: DTZ001
_TYPED = [
    b"\0\xff",
    {"a", "b", "c", 1, (2, "d")},
    frozenset({"x", "y", frozenset({"z"})}),
    _TWICE,
    _TWICE.replace(tzinfo=datetime.UTC),
    _TWICE.date(),
    _TWICE.time(),
    datetime.timedelta(-1, 2, 3),
    decimal.Decimal("1.50"),
    uuid.UUID(int=7),
]
if "Europe/Berlin" in zoneinfo.available_timezones():
    _TYPED.append(_TWICE.replace(tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"), fold=1))


def _draw_value(chance, typed, depth):
    shape = chance.random()
    if depth and shape < 0.4:
        first, second = (_draw_value(chance, typed, depth - 1) for _ in range(2))
        shapes = [
            lambda module: [first(module), second(module)],
            lambda module: {"z": first(module), "a": second(module)},
            lambda module: {1: first(module), None: second(module)},
        ]
        declared = [
            lambda module: module.Record(0, [first(module)]),
            lambda module: module.Point(first(module), (second(module),)),
            lambda module: {module.Colour.RED: module.Colour.GREEN},
        ]
        return chance.choice(shapes + declared * typed)
    value = chance.choice(_TYPED if typed and shape < 0.7 else _PLAIN)
    return lambda module: copy.deepcopy(value)
