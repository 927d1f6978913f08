"""A default or an initial value has a set or keys, whose hash only some releases can compute.

The oracle: no member stops or differs, and the schema still moves; or the start is refused.
"""

from contextlib import suppress
from itertools import product

from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong

_SOURCE = """
import dataclasses, enum, raftd

Kind = raftd.storable(enum.Enum("Kind", {members!r}))

@dataclasses.dataclass(frozen=True)
class Rule:
    kind: Kind
    def __hash__(self): return hash(self.kind.name)

raftd.storable(Rule, {hooks})

class Root(raftd.Replicated):
    def __init__(self): self.queued, self.unique = raftd.ReplicatedQueue(), raftd.ReplicatedSet()
"""
_POLICY = """
rule = Rule(Kind.{member})

@raftd.storable
@dataclasses.dataclass(frozen=True)
class User:
    policy: object = dataclasses.field(hash=False)

@raftd.storable
@dataclasses.dataclass
class Policy:
    name: str = ""
    rules: object = {default}
"""
_HOOKS = "", "encode=lambda rule: rule.kind, decode=Rule"
_DEFAULTS = (
    "frozenset([rule])",
    "(1, frozenset([(rule, 2)]))",
    "dataclasses.field(default_factory=lambda: {rule: 1})",
)
_COLOR = 'Color = raftd.storable(enum.Enum("Color", "RED"))\n'
_INITIAL = """
rule = Rule(Color.RED)

class Part(raftd.Replicated):
    def __init__(self): self.rules = {rule}
"""
_VALUES = "{rule}", "[{rule: 1}]", "{(rule, 2)}", "Part()", "raftd.ReplicatedQueue([{rule}])"
_HOLDER = """
@raftd.storable
@dataclasses.dataclass(frozen=True)
class {}:
    name: str = ""
"""
_HOLDERS = "Inner()", "{Inner()}", "Outer()"
_FIELDS = "rule", *_DEFAULTS[:2]
_MAKERS = {
    "a factory": """
@raftd.storable
@dataclasses.dataclass
class Made:
    rules: set = dataclasses.field(default_factory=lambda: {Rule(None if OLD else Kind.A)})
""",
    "a removed attribute": """
class Made(raftd.Replicated):
    def __init__(self):
        if OLD: self.rules = {Rule(None)}
""",
    "a removed collection": """
class Made(raftd.Replicated):
    def __init__(self):
        if OLD: self.rules = raftd.ReplicatedDict({"a": {Rule(None)}})
""",
    "a model": """
import pydantic

@raftd.storable
class Made(pydantic.BaseModel):
    rules: dict = pydantic.Field(default_factory=lambda: {Rule(None if OLD else Kind.A): 1})
""",
}
_MAKING = """
class Root(raftd.Replicated):
    def __init__(self): self.made = Made()
    @raftd.replicated
    def make(self): self.made = Made()
    @raftd.replicated
    def clear(self): self.made.rules.clear()
"""
_SUBCLASS = """
import dataclasses, raftd, typing

class Code({base}):
    def __init__(self, value): assert value or not STRICT
raftd.storable(Code, encode={base}, decode=Code)

@raftd.storable
{header}:
    number: int
    code: Code = Code({base}() if FIRST else {base}("7"))

Root = raftd.ReplicatedSet
"""
_HEADERS = "@dataclasses.dataclass(frozen=True)\nclass Item", "class Item(typing.NamedTuple)"
_STRICTER = """
import dataclasses, pydantic, raftd, typing

class Code(str):
    def __init__(self, text): assert text or not STRICT
raftd.storable(Code, encode=str, decode=Code)

@dataclasses.dataclass(frozen=True)
class Mail:
    text: str
    def __post_init__(self): assert self.text or not STRICT
raftd.storable(Mail, encode=lambda mail: mail.text, decode=Mail)

class Root(raftd.Replicated):
    def __init__(self): self.queued, self.unique = raftd.ReplicatedQueue(), raftd.ReplicatedSet()
    @raftd.replicated
    def run(self): {method}

@raftd.storable
{header}:
    number: int = 0
"""
_MODEL = "class Item(pydantic.BaseModel, frozen=True)"
_REJECTED = "Code('')", "Mail('')", "(Code(''), Mail(''))", "(Mail(''), Code(''))"
# A method, and the default in each release; the last one is strict. Empty: it lacks the field.
_USES = {
    "a method": ("Item()", "{}", "None"),
    "an older value": ("self.queued.put(Item()); list(self.queued)", "", "{}", "None", "None"),
    "a key": ("self.unique.add(Item(code=1))", "{}", "None", "None"),
    "a carried key": ("self.unique.add(Item())", "", "None", "{}", "", ""),
}


def trials():
    for each in product(_USES, _REJECTED, (*_HEADERS, _MODEL)):
        yield "A new decode rejects the default of {}: {} in {!r}.".format(*each), run_use, each
    for each in product(("str", "int", "tuple", "frozenset"), _HEADERS):
        yield "A new decode rejects a former {} in {!r}.".format(*each), run_decode, each
    for each in product(("a field", "a default", "a new class"), _VALUES, _HOOKS):
        yield "A new attribute has a new class in {}: {} ({}).".format(*each), run_initial, each
    for each in product(_HOLDERS, _FIELDS, _HOOKS):
        yield "A new attribute {} has a new field {} ({}).".format(*each), run_field, each
    for each in product(_DEFAULTS, _HOOKS):
        yield "A new class has a new member in {} ({}).".format(*each), run_new, each
    fates = "replaced", "replaced in a key", "replaced without a hash", "removed"
    for each in product(("replaced", "removed"), _DEFAULTS[:2], _HOOKS):
        yield "A new hash rejects a default that was {}: {} ({}).".format(*each), run_strict, each
    for each in product(("before", "after"), fates, _DEFAULTS, _HOOKS):
        yield (
            "A member is removed {} a hash uses it; its default was {}: {} ({}).".format(*each),
            run_former,
            each,
        )
    places, encodes = ("rule", "(1, rule)", _DEFAULTS[0]), ("Kind(self.kind)", "self.kind or ...")
    for each in product(("replaced", "removed"), places, encodes):
        yield "A new encode rejects a default that was {}: {} ({}).".format(*each), run_encode, each
    for each in product(_MAKERS, _HOOKS):
        yield "A new hash rejects what a method gets from {} ({}).".format(*each), run_made, each
    for each in product(("Rule(Kind.B), Color.RED", "(Rule(Kind.B), Color.RED)"), _HOOKS):
        yield "A member and a class of {} are removed ({}).".format(*each), run_both, each
    for each in product(("None", "Kind.B"), ("{}", "(1, {})"), _HOOKS):
        yield "A removed field had Rule({}) in {} ({}).".format(*each), run_carried, each


def _release(members, member, default, hooks):
    policy = _POLICY.format(member=member, default=default) if member else ""
    return _SOURCE.format(members=members, hooks=hooks) + policy


def _roll(cluster, source, may_wait=False):
    for node in cluster.nodes:
        node.start(Program(source), node.checkpoint())
        with suppress(Refused if may_wait and node is not cluster.nodes[-1] else ()):
            cluster.prepare(node)
        if failures := [each.failure for each in cluster.nodes if not each.is_up]:
            raise Wrong(f"a member has stopped: {failures[0]}")


def _start_first(cluster, source, advised, *words):
    """Start a release on one member, and return the source that runs there.

    A refusal must have the words, and ``advised`` must start instead; None allows no refusal.
    """
    first = cluster.nodes[0]
    disk = first.checkpoint()
    try:
        first.start(Program(source), disk)
    except Refused as error:
        if advised is None or not all(word in str(error) for word in words):
            raise Wrong(f"refused: {error}") from None
        first.start(Program(advised), disk)
        return advised
    return source


def run_new(*form):
    _roll(Cluster(_release("A", "", *form)), _release("A B", "B", *form))


def run_initial(place, value, hooks):
    source = _release("A", "", "", hooks)
    is_new = place == "a new class"
    cluster = Cluster(source.replace(f"raftd.storable(Rule, {hooks})", "") if is_new else source)
    later = source.replace("self.queued,", f"self.new = {value}; self.queued,") + _INITIAL
    later = later.replace("Kind =", _COLOR + "Kind =")
    if place == "a default":
        later = later.replace("kind: Kind", "kind: object = Color.RED")
    # No member runs the hash of a class that it lacks, so only a collection may wait for that.
    _roll(cluster, later, may_wait=not is_new or "Queue" in value)
    if any(node.machine.state.unstored for node in cluster.nodes):
        raise Wrong("the initial value is never stored")


def run_field(value, default, hooks):
    source = _release("A", "", "", hooks)
    inner, outer = _HOLDER.format("Inner"), _HOLDER.format("Outer")
    cluster = Cluster(source + inner + outer)
    later = source.replace("self.queued,", f"self.new = {value}; self.queued,") + _INITIAL
    later = later.replace("Kind =", _COLOR + "Kind =").replace(": Kind", ": object = Color.RED")
    later += f"{inner}    new: object = {default}{outer}    new: object = Inner()"
    # Older members drop the field, so they hash only the sets inside it.
    _roll(cluster, later, may_wait="frozenset" in default)
    if any(node.machine.state.unstored for node in cluster.nodes):
        raise Wrong("the initial value is never stored")


def run_strict(fate, *form):
    later = _release("A", "A", *form)
    lenient = "self.kind.name", "self.kind"
    cluster = Cluster(later.replace("Rule(Kind.A)", "Rule(None)").replace(*lenient))
    later = later.partition("    rules:")[0] if fate == "removed" else later
    _start_first(cluster, later, later.replace(*lenient), "__hash__", "Policy.rules")
    module = cluster.nodes[1].program.enter()
    _apply_on_all(cluster, "unique.add", module.User(module.Policy()))


def run_former(order, fate, *form):
    releases = [_release(*each, *form) for each in (("A B", "B"), ("A B", "A"), ("A", "A"))]
    if is_key := fate == "replaced in a key":
        releases = [each.replace("dataclass\n", "dataclass(frozen=True)\n") for each in releases]
    if fate == "removed":
        releases[1:] = [each.partition("    rules:")[0] for each in releases[1:]]
    *earlier, last = releases
    if order == "before":
        earlier = [each.replace("self.kind.name", "self.kind") for each in releases]
    cluster = Cluster(earlier[0])
    for source in earlier[1:]:
        _roll(cluster, source)
    is_safe = fate != "removed" and "factory" in form[0]
    advised = None if is_safe else last.replace("self.kind.name", "self.kind")
    last, first = _start_first(cluster, last, advised, "__hash__"), cluster.nodes[0]
    _roll(cluster, last)
    _roll(cluster, last + "    ttl: int = 0")
    module = first.program.enter()
    if fate == "replaced without a hash":
        cluster.call(first, "unique.add", module.User(module.Policy(ttl=1)))
    else:
        cluster.call(first, "unique.add" if is_key else "queued.put", module.Policy(ttl=1))


def _upgrade_first(cluster, source):
    """Start a release on one member, with a lenient hash if the error advises that."""
    _start_first(cluster, source, source.replace("self.kind.name", "self.kind"), "__hash__")


def _apply_on_all(cluster, *call):
    cluster.call(cluster.nodes[1], *call)
    if cluster.running() != cluster.nodes:
        raise Wrong(f"a member has stopped: {cluster.nodes[0].failure}")


def run_encode(fate, default, strict):
    later = _release("A", "A", default, f"encode=lambda self: {strict}, decode=Rule")
    later = later.replace("self.kind.name", "self.kind")
    lenient = strict, "self.kind"
    cluster = Cluster(later.replace("Rule(Kind.A)", "Rule(None)").replace(*lenient))
    later = later.partition("    rules:")[0] if fate == "removed" else later
    hooks = f"\nraftd.storable(Rule, version=2, encode=lambda self: {strict}, decode=Rule)"
    _start_first(cluster, later, later.replace(*lenient) + hooks, "next version", "Policy.rules")
    module = cluster.nodes[1].program.enter()
    policy = module.Policy() if fate == "removed" else module.Policy(rules=1)
    _apply_on_all(cluster, "unique.add", module.User(policy))


def run_decode(base, header):
    source = _SUBCLASS.format(base=base, header=header)
    cluster = Cluster("FIRST, STRICT = True, False" + source)
    _roll(cluster, lenient := "FIRST = STRICT = False" + source)
    _apply_on_all(cluster, "add", cluster.nodes[1].program.enter().Item(1))
    # The key of a named tuple has all its first fields, so it needs no default.
    advised = None if "NamedTuple" in header else lenient
    _start_first(cluster, "FIRST, STRICT = False, True" + source, advised, "Item.code")
    _apply_on_all(cluster, "add", cluster.nodes[1].program.enter().Item(2))


def run_use(use, rejected, header):
    method, *defaults = _USES[use]
    source = _STRICTER.format(method=method, header=header)
    fields = [each and "    code: object = " + each.format(rejected) for each in defaults]
    first, *between, last = ("STRICT = False" + source + field for field in fields)
    cluster = Cluster(first)
    _apply_on_all(cluster, "run")
    for release in between:
        _roll(cluster, release)
    advised = None if "key" in use and "Code" not in rejected else last
    _start_first(cluster, last.replace("STRICT = False", "STRICT = True"), advised, "Item.code")
    _apply_on_all(cluster, "run")


def run_made(maker, hooks):
    source = _release("A", "", "", hooks) + _MAKERS[maker] + _MAKING
    cluster = Cluster("OLD = True" + source.replace("self.kind.name", "self.kind"))
    _apply_on_all(cluster, "clear")
    _upgrade_first(cluster, "OLD = False" + source)
    _apply_on_all(cluster, "make")
    _apply_on_all(cluster, "clear")
    _roll(cluster, "OLD = False" + source.replace("self.kind.name", "self.kind"))
    _roll(cluster, "OLD = False" + source)
    _apply_on_all(cluster, "make")


def run_both(items, hooks):
    def release(members, default):
        return _release(members, "A", default, hooks)

    with_color = "Kind =", _COLOR + "Kind ="
    cluster = Cluster(release("A B", f"frozenset([{items}])").replace(*with_color))
    _roll(cluster, release("A B", "()").replace(*with_color))
    _upgrade_first(cluster, release("A", "()"))
    module = cluster.nodes[1].program.enter()
    _apply_on_all(cluster, "unique.add", module.User(module.Policy()))


def run_carried(kind, holder, hooks):
    method = "    @raftd.replicated\n    def count(self): return len(set(self.queued))\n"
    source = _release("A B", "", "", hooks) + method + _HOLDER.format("Policy")
    lenient = source.replace("self.kind.name", "self.kind")
    cluster = Cluster(lenient + "    rule: object = " + holder.format(f"Rule({kind})"))
    value = eval(
        f"Policy(rule={holder.format('Rule(Kind.A)')})", vars(cluster.nodes[1].program.enter())
    )
    _apply_on_all(cluster, "queued.put", value)
    if kind != "None":
        _roll(cluster, lenient)
        source = source.replace("A B", "A")
    _upgrade_first(cluster, source)
    _apply_on_all(cluster, "count")
