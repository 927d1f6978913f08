"""Writes the source of each release of a class called ``Item``.

A release also defines functions, which do not depend on raftd:

``build(n)``    a value, as a method or a caller makes it; ``build(n, True)`` sets all that it can
``bump(value)`` the value that a method stores in its place
``meaning(v)``  a dict of what the value says, by names that no release changes

That of a class with fields also has ``COPIES``, the ways to copy a value, and ``spell_out(n)``,
which passes the defaults as arguments. If a field has become another member of the class,
``is_intact(value)`` says whether that member works.
"""

from dataclasses import dataclass, field, replace
from importlib.util import find_spec

SAFE, REFUSED = "safe", "refused"
IF_STORED = "refused while a stored value needs it"

HEAD = """
import collections, copy, dataclasses, enum, functools, pickle, typing, uuid
from decimal import Decimal
import raftd
PATH = "/releases/" + uuid.uuid4().hex
NamedPair = collections.namedtuple('NamedPair', 'x y')
"""


@dataclass(frozen=True)
class Case:
    """A change of one kind of class.

    Attributes:
        releases: The source of each; a member goes from one to the next, or back.
        advice: A part of the message with which it may be refused.
        defaults: For a name in ``meaning``: the value that it has where it was never given.
    """

    kind: str
    change: str
    releases: list
    verdict: str = SAFE
    advice: str = ""
    is_hashable: bool = True
    defaults: dict = field(default_factory=dict)
    advice_in_sets: str = ""  # A second obstacle, which the refusal may name instead.

    @property
    def name(self):
        return f"{self.kind}: {self.change}"


# --- classes with fields ------------------------------------------------------------------------


@dataclass(frozen=True)
class Field:
    means: str
    default: str = ""
    factory: str = ""
    name: str = ""
    type: str = "int"
    options: str = ""  # Those of pydantic.
    other: str = "n + 50"  # A value that is not the default.


RECORDS = {
    "dataclass": ("@dataclasses.dataclass", "", False),
    "dataclass with slots": ("@dataclasses.dataclass(slots=True)", "", False),
    "frozen dataclass": ("@dataclasses.dataclass(frozen=True)", "", True),
    "frozen dataclass with slots": ("@dataclasses.dataclass(frozen=True, slots=True)", "", True),
    "named tuple": ("", "typing.NamedTuple", True),
    "pydantic model": ("", "pydantic.BaseModel", False),
    "frozen pydantic model": ("", "pydantic.BaseModel, frozen=True", True),
    "pydantic dataclass": ("@pydantic.dataclasses.dataclass(frozen=True)", "", True),
}

_A, _B, _C = Field("a"), Field("b", "2"), Field("c", "7")
_COUNTS = Field("c", factory="collections.Counter", type="typing.Any", other="Counter(x=n + 1)")
_TAGS = Field("c", factory="set", type="set", other="{n}")
_FIXED_TAGS = Field("c", "frozenset({1, 2})", type="frozenset", other="frozenset({n})")
_PAIR = Field("b", factory="lambda: (1, 2)", type="tuple", other="(n,)")
_PRICE = Field("c", "'1.5'", type="Decimal", options=", validate_default=True", other="Decimal(n)")

# Other uses of the name ``c``: the definition, its test, and whether an attribute would hide it.
_MEMBERS = {
    "a method": ("def c(self): return -1", "callable(value.c)", True),
    "a property": ("c = property(lambda self: -1)", "value.c == -1", False),
    "a cached property": ("c = functools.cached_property(lambda self: -1)", "value.c == -1", True),
    "a constant": ("c: typing.ClassVar[int] = -1", "value.c == -1", True),
}


def record(kind, fields, declaration="", name="Item", member=None):
    decorator, bases, _ = RECORDS[kind]
    lines = [HEAD, "from collections import Counter", "import pydantic" * ("pydantic" in kind)]
    lines += [f"@raftd.storable({declaration})", decorator, f"class {name}({bases}):"]
    for each in fields:
        value = each.default and f" = {each.default}"
        if "pydantic" in kind and (each.default or each.factory):
            given = f"default_factory={each.factory}" if each.factory else each.default
            value = f" = pydantic.Field({given}{each.options})"
        elif each.factory:
            value = f" = dataclasses.field(default_factory={each.factory})"
        lines.append(f"    {each.name or each.means}: {each.type}{value}")
    if member:
        lines.append(f"    {member[0]}")
        lines.append(f"def is_intact(value): return {member[1]}")
    names = {each.means: each.name or each.means for each in fields}
    required = [f"{names[each.means]}=n" for each in fields if not (each.default or each.factory)]
    others = [
        f"{names[each.means]}={each.other}" for each in fields if each.default or each.factory
    ]
    first = next(iter(names.values())) if "a" not in names else names["a"]
    bump = f"dataclasses.replace(value, {first}=value.{first} + 100)"
    if "tuple" in kind:
        bump = f"value._replace({first}=value.{first} + 100)"
    elif "model" in kind:
        bump = f"value.model_copy(update={{'{first}': value.{first} + 100}})"
    plain = f"{name}({', '.join(required)})"
    if kind == "pydantic model":
        plain = f"{plain} if n % 2 else {name}.model_validate(dict({', '.join(required)}))"
    named = [f"{names[each.means]}={each.default}" for each in fields if each.default]
    full = f"{name}({', '.join(required + others)})"
    lines += [
        f"def build(n, full=False): return {full} if full else {plain}",
        f"def spell_out(n): return {name}({', '.join(required + named)})",
        f"def bump(value): return {bump}",
        "COPIES = [copy.copy, copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))]",
        "COPIES += [copy.replace] if hasattr(copy, 'replace') else []",
        f"def meaning(value): return {{k: getattr(value, name) for k, name in {names}.items()}}",
        "def bumped(meant): return {**meant, 'a': meant['a'] + 100}",
    ]
    return "\n".join(lines)


def _second_renames(first, second):
    yield "is renamed again", first, {}
    advice = f"present name to {first!r}"
    yield "is renamed from its second name", second, {"verdict": REFUSED, "advice": advice}


def _record_cases(kind):
    def case(change, *releases, is_hashable=RECORDS[kind][2], **more):
        sources = [each if isinstance(each, str) else record(kind, each) for each in releases]
        return Case(kind, change, sources, is_hashable=is_hashable, **more)

    first, renamed = [_A, _B], [_A, replace(_B, name="z")]
    moved = {"verdict": REFUSED, "advice": "in the order"} if "tuple" in kind else {}
    yield case("a field is added", first, [_A, _B, _C], defaults={"c": 7})
    yield case("a field is added before another", first, [_A, _C, _B], defaults={"c": 7}, **moved)
    yield case("a default changes", first, [_A, replace(_B, default="3")])
    yield case(
        "a field is added, and then its default changes",
        first,
        [_A, _B, _C],
        [_A, _B, replace(_C, default="8")],
        defaults={"c": 7},
    )
    yield case("fields are reordered", [_A, _B, _C], [_A, _C, _B], **moved)
    yield case("a field is removed", first, [_A], verdict=IF_STORED, advice="keep the field")
    has_dict = "slots" not in kind and "tuple" not in kind
    for what, (definition, test, can_be_hidden) in _MEMBERS.items():
        if "cached" in what and not has_dict:
            continue
        line = definition.replace(": typing.ClassVar[int]", "") if "tuple" in kind else definition
        without = record(kind, first, member=(line, test))
        is_hidden = can_be_hidden and has_dict and "dataclass" in kind
        hidden = {"verdict": REFUSED, "advice": "would hide"} if is_hidden else {}
        removed = hidden or {"verdict": IF_STORED, "advice": "keep the field"}
        more = {"advice_in_sets": "keep the field"} if is_hidden else {}
        yield case(f"a field becomes {what}", [_A, _B, _C], without, **removed, **more)
        yield case(f"{what} becomes a field", without, [_A, _B, _C], defaults={"c": 7}, **hidden)
    yield case("a field is renamed", first, record(kind, renamed, "renamed={'z': 'b'}"))
    for change, stored, more in _second_renames("b", "z"):
        again = record(kind, [_A, replace(_B, name="y")], f"renamed={{'y': {stored!r}}}")
        yield case(f"a field {change}", record(kind, renamed, "renamed={'z': 'b'}"), again, **more)
    reused = [*renamed, replace(_C, name="b")]
    yield case(
        "a new field gets the former name of a renamed one",
        record(kind, renamed, "renamed={'z': 'b'}"),
        record(kind, reused, "renamed={'z': 'b', 'b': 'c'}"),
        defaults={"c": 7},
    )
    yield case("the class is renamed", first, record(kind, first, "name='Item'", "Thing"))
    for change, second, advice in (
        ("a field is renamed without a declaration", renamed, "renamed={'z': 'b'}"),
        ("a field without a default is added", [_A, Field("c"), _B], "give it one"),
        ("the class is renamed without a declaration", record(kind, first, "", "Thing"), "name="),
    ):
        yield case(change, first, second, verdict=REFUSED, advice=advice)
    yield case(
        "a field without a default is removed",
        [_A, Field("c"), _B],
        first,
        verdict=REFUSED,
        advice="give it one",
    )
    other = "dataclass" if "tuple" in kind else "named tuple"
    yield case("its kind changes", first, record(other, first), verdict=REFUSED, advice="convert")
    retyped = [_A, replace(_B, type="float")]
    if "pydantic" in kind:
        yield case("a type changes", first, retyped, verdict=REFUSED, advice="add another")
        yield case("a type allows None", first, [_A, replace(_B, type="int | None")])
        yield case("a validated default is added", first, [_A, _B, _PRICE], defaults={"c": 1.5})
    else:
        yield case("a type changes", first, retyped)
    yield case("a frozenset is added", first, [_A, _B, _FIXED_TAGS], defaults={"c": {1, 2}})
    if "tuple" not in kind:
        yield case(
            "a set is added", first, [_A, _B, _TAGS], is_hashable=False, defaults={"c": set()}
        )
        added = [_A, _B, _COUNTS]
        yield case("a factory is added", first, added, is_hashable=False, defaults={"c": {}})
        yield case("a factory changes", [_A, _PAIR], [_A, replace(_PAIR, factory="lambda: (0,)")])


# --- enums --------------------------------------------------------------------------------------

# The start of the class after its name, and the value of the member with a number.
MIXINS = {
    "enum of floats": ("(float, enum.Enum):", "{} / 2"),
    "enum of tuples": ("(tuple, enum.Enum):", "{}, 'é'"),
    "enum of named tuples": ("(NamedPair, enum.Enum):", "1, {}"),
    "enum of frozensets": ("(frozenset, enum.Enum):", "[{}, 'x', 'y']"),
    "enum of paths": ("(tuple, enum.Enum):", "{}, PATH"),
    "enum of labels": (
        """(str, enum.Enum):
    def __new__(cls, label):
        member = str.__new__(cls, label)
        member._value_ = label.lower()
        return member""",
        "'Label {}'",
    ),
}
ENUMS = ("Enum", "IntEnum", "StrEnum", "Flag", "IntFlag", *MIXINS)
CONTAINERS = "enum of tuples", "enum of named tuples", "enum of frozensets", "enum of paths"


def _enum(kind, members, declaration=""):
    """Members are words such as ``A``, ``Z:B`` (Z means B) and ``Z:B=2`` (with that number)."""
    start, form = MIXINS.get(kind, (f"(enum.{kind}):", "{}"))
    lines, means = [HEAD, f"@raftd.storable({declaration})", f"class Item{start}"], {}
    for at, word in enumerate(members.split()):
        names, _, number = word.partition("=")
        name, _, meant = names.partition(":")
        means[name], position = meant or name, int(number or at)
        value = {"StrEnum": repr(f"v{position}"), "Flag": 1 << position, "IntFlag": 1 << position}
        lines.append(f"    {name} = {value.get(kind, form.format(position))}")
    lines += [f"MEANS = {means}", "OF = {meant: Item[name] for name, meant in MEANS.items()}"]
    if "Flag" in kind:
        lines += [
            "def build(n, full=False): return OF['AB'[n % 2]] | (OF[max(OF)] if full else Item(0))",
            "def bump(value): return value ^ OF['A']",
            "def meaning(value): return {'is': {key for key in OF if OF[key] in value}}",
            "def bumped(meant): return {'is': meant['is'] ^ {'A'}}",
        ]
    else:
        lines += [
            "def build(n, full=False): return OF[max(OF) if full else 'AB'[n % 2]]",
            "def bump(value): return OF['B'] if value is OF['A'] else value",
            "def meaning(value): return {'is': MEANS[value.name]}",
            "def bumped(meant): return {'is': 'B'} if meant['is'] == 'A' else meant",
        ]
    return "\n".join(lines)


def _enum_cases(kind):
    def case(change, members, declaration="", **more):
        return Case(kind, change, [_enum(kind, "A B C"), _enum(kind, members, declaration)], **more)

    stored = {"verdict": IF_STORED, "advice": "declare it again"}
    renaming = {"verdict": REFUSED, "advice": "renamed={'Z': 'B'}"}
    fixed = {} if kind in ("Enum", "Flag") else {"verdict": REFUSED, "advice": "its earlier value"}
    yield case("a member is added", "A B C D", **stored)
    taken = stored if kind == "enum of paths" else fixed  # Its values differ at each start.
    yield case("a member is added before the others", "D A B C", **(taken or stored))
    yield case("a member is removed", "A B", **stored)
    yield case("members are reordered", "C=2 B=1 A=0")
    yield case("members get other values", "C A B", **({} if kind in CONTAINERS else fixed))
    yield case("a member is renamed", "A Z:B C", "renamed={'Z': 'B'}")
    for change, name, more in _second_renames("B", "Z"):
        once = _enum(kind, "A Z:B C", "renamed={'Z': 'B'}")
        again = _enum(kind, "A Y:B C", f"renamed={{'Y': {name!r}}}")
        yield Case(kind, f"a member {change}", [once, again], **more)
    yield case("a member gets an alias", "A B Z:B=1 C=2")
    apart, merged = _enum(kind, "A B C"), _enum(kind, "A B C:B=1")
    yield Case(kind, "a member becomes an alias", [apart, merged], REFUSED, "an alias")
    yield Case(kind, "an alias becomes a member", [merged, apart], REFUSED, "an alias")
    aliased = "a member is renamed, and its old name is an alias"
    yield case(aliased, "A Z:B=1 B=1 C=2", "renamed={'Z': 'B'}")
    yield case(f"{aliased}, without a declaration", "A Z:B=1 B=1 C=2", **renaming)
    yield case("a member is renamed without a declaration", "A Z:B C", **renaming)
    other = {"Enum": "StrEnum", "IntEnum": "Enum", "Flag": "IntFlag", "IntFlag": "Flag"}.get(kind)
    if other:
        yield Case(kind, "its base changes", [apart, _enum(other, "A B C")], REFUSED, "base class")


# --- hooks --------------------------------------------------------------------------------------

_DECODERS = {
    "hooks": "lambda data: Item(**data)",
    "hooks that change their argument": "lambda data: Item(data.pop('a'), **data)",
    "hooks that ignore what they do not know": "lambda d: Item(*[d[k] for k in NAMES if k in d])",
}


def _hooks(kind, names, *versions):
    parameters = ", ".join(["a", "b=2", "c=7"][: len(names)])
    lines = [
        HEAD,
        f"NAMES = {names!r}",
        "class Item:",
        f"    def __init__(self, {parameters}):",
        f"        vars(self).update(zip(NAMES, ({', '.join(names)})))",
        "    def __eq__(self, other): return vars(self) == vars(other)",
        "    def __hash__(self): return hash(self.a)",
        "def build(n, full=False): return Item(*[n, n + 50, n + 50][: len(NAMES) if full else 1])",
        "def bump(value): return Item(**{**vars(value), 'a': value.a + 100})",
        "def meaning(value): return dict(vars(value))",
        "def bumped(meant): return {**meant, 'a': meant['a'] + 100}",
    ]
    for number, stored in enumerate(versions, 1):
        encode = f"lambda item: {{key: getattr(item, key) for key in {stored!r}}}"
        version = f", version={number}" * (number > 1)
        lines.append(f"raftd.storable(Item, encode={encode}, decode={_DECODERS[kind]}{version})")
    return "\n".join(lines)


def _hook_cases(kind):
    first, more = _hooks(kind, "ab", "ab"), {"defaults": {"c": 7}}
    yield Case(kind, "nothing changes", [first, first])
    second = _hooks(kind, "abc", "ab", "abc")
    yield Case(kind, "a version is added", [first, second], IF_STORED, "declare it again", **more)
    second = _hooks(kind, "abc", "abc")
    yield Case(kind, "they change without a version", [first, second], REFUSED, "version=2", **more)


def cases():
    """Return every change of every kind of class."""
    records = [kind for kind in RECORDS if "pydantic" not in kind or find_spec("pydantic")]
    return [
        *(case for kind in records for case in _record_cases(kind)),
        *(case for kind in ENUMS for case in _enum_cases(kind)),
        *(case for kind in _DECODERS for case in _hook_cases(kind)),
    ]
