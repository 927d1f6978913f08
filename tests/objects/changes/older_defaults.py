"""A stored value has a default that its row does not show, and a release cannot read it.

The oracle: that release is refused if, and only if, the value has the default.
"""

from itertools import count, product
from random import Random

from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong

_SOURCE = """
import dataclasses, enum, raftd

STRICT = False
Kind = raftd.storable(enum.Enum("Kind", "A" if STRICT else "A B"))

@dataclasses.dataclass(frozen=True)
class Mail:
    text: str

def read(text):
    assert text or not STRICT
    return Mail(text)
raftd.storable(Mail, encode=lambda mail: mail.text, decode=read)

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Inner:
    {}

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Outer:
    {}

class Root(raftd.Replicated):
    def __init__(self): self.queued = raftd.ReplicatedQueue()
    @raftd.replicated
    def make(self): self.queued.put(Outer())
    @raftd.replicated
    def use(self): return list(self.queued)
"""
_VALUES = "Kind.B", "Mail('')"
_FORMS = "{}", "dataclasses.field(default_factory=lambda: {})"
# The steps, and whether the stored value then has the first default of the inner field.
_HISTORIES = {
    "outer inner make raise replace": True,
    "outer inner make replace raise": True,
    "outer make inner raise replace": True,
    "outer make raise inner replace": True,
    "make outer inner raise replace": True,
    "raise make outer inner replace": True,
    "raise make inner outer replace": True,
    "raise make inner replace outer": False,
    "raise outer inner replace make": False,
    "outer make inner replace raise": False,
}

_CHANGING = """
import dataclasses, enum, uuid, pydantic, raftd

def frozen(kind): return raftd.storable(dataclasses.dataclass(frozen=True)(kind))
{}
@frozen
class Middle:
    part: object = make() if RELEASE < 3 else None

@frozen
class Outer:
    if RELEASE > 1: part: object = {} if RELEASE < 3 else None

class Root(raftd.Replicated):
    def __init__(self): self.queued = raftd.ReplicatedQueue()
    @raftd.replicated
    def make(self): self.queued.put({{Outer()}})
    @raftd.replicated
    def use(self): return list(self.queued)
"""
# Release 6 has a change that is refused for a stored value; by the words of that refusal.
_CHANGES = {
    "is gone": """
Kind = raftd.storable(enum.Enum("Kind", "A") if RELEASE < 6 else enum.Enum("Sort", "A B"))
def make(): return Kind.A
""",
    "would move": """
class Key:
    def __init__(self, id=None): self.id = id or uuid.uuid4().hex
raftd.storable(Key, encode=lambda key: None, decode=Key)
if RELEASE == 6: raftd.storable(Key, version=2, encode=lambda key: key.id, decode=Key)
make = Key
""",
    "an earlier release had": """
if RELEASE < 5: Kind = raftd.storable(enum.Enum("Kind", "A B"))
@frozen
class Inner:
    id: int = 0
    if RELEASE not in (4, 5): kind: object = Kind.B if RELEASE < 3 else None
make = Inner
""",
    "cannot be read": """
@frozen
class Inner:
    if RELEASE == 6: tags: list = dataclasses.field(default_factory=list)
make = Inner
""",
    "would hide the extra": """
@raftd.storable
class Inner(pydantic.BaseModel, extra="allow", frozen=True):
    if RELEASE == 6: size: int = 0
def make(): return Inner(size=5)
""",
    "is already an attribute": """
@frozen
class Inner:
    if RELEASE == 6: size: int = 0
    def __post_init__(self): vars(self)["size"] = 0
make = Inner
""",
}

# A field of the inner class, before and after the release that one member gets early.
_SKIPS = (
    ("", _FORMS[1].format("('a',)")),
    ("", _FORMS[1].format("Kind.B")),
    ("", "1"),
    ("1", ""),
)

# Fields whose default calls of release 6 store, although no row has it.
_UNSTORED = (
    "if RELEASE == 2: part: object = {}",
    "if RELEASE in (2, 3): part: object = {} if RELEASE < 3 else None",
    "if RELEASE > 1: part: object = {} if RELEASE == 5 else None",
)

_NESTED = """
import dataclasses, enum, typing, pydantic, raftd

def made(factory): return dataclasses.field(default_factory=factory)
def frozen(kind): return raftd.storable(dataclasses.dataclass(frozen=True)(kind))
Kind = raftd.storable(enum.Enum("Kind", {{6: "A", 7: "A B C"}}.get(RELEASE, "A B")))
if RELEASE == 5: Sort = raftd.storable(enum.Enum("Sort", "A"))
{head}
    id: int = 0
    {inner}

if RELEASE > 3 or not {is_new}:
    @frozen
    class Middle:
        part: object = {default}

    @frozen
    class Outer:
        id: int
        if RELEASE > 3: part: object = {outer}

class Root(raftd.Replicated):
    def __init__(self): self.seen = raftd.ReplicatedSet()
    @raftd.replicated
    def make(self, id):
        self.seen.add(Outer(id))
        return len(self.seen) == id + 1 and all(Outer(n) in self.seen for n in range(id))
"""
_HEADS = (
    "@frozen\nclass Inner:",
    "@raftd.storable\nclass Inner(pydantic.BaseModel, frozen=True):",
)
_INNER_FIELDS = (
    "if RELEASE == 5: new: object = 1",
    "if RELEASE == 5: new: object = made(lambda: ('é',))",
    "if RELEASE == 5: new: object = made(lambda: Sort.A)",
    "if RELEASE == 5: new: int = made(lambda: 1)\n    if RELEASE == 4: old: int = made(lambda: 2)",
    "if RELEASE < 3: old: int = RELEASE",
    "if RELEASE < 5: old: int = min(RELEASE, 2)",
)
# A later release, and a default that only one of it and release 4 can read.
_RIVALS = (
    (5, "Sort.A if RELEASE == 5 else None"),
    (5, "Inner(new=2) if RELEASE == 5 else Inner()"),
    (6, "Kind.A if RELEASE == 6 else Kind.B"),
    (7, "Kind.C if RELEASE == 7 else Kind.B"),
)

_GONE = """
import dataclasses, raftd

def frozen(kind): return raftd.storable(dataclasses.dataclass(frozen=True)(kind))
if RELEASE < 6:
    @frozen
    class Inner:
        id: object = 0
        if RELEASE < 3: {}: int = RELEASE

@frozen
class Outer:
    id: int
    if RELEASE == 4: part: object = {}

class Root(raftd.Replicated):
    def __init__(self): self.held = Outer(0)
    @raftd.replicated
    def change(self): self.held = dataclasses.replace(self.held, id=self.held.id + 1)
"""


def nested_trials():
    defaults = "Inner()", "made(lambda: (1, frozenset([Inner()])))", "Middle()", "made(Middle)"
    for head, inner, outer, is_new in product(_HEADS, _INNER_FIELDS, defaults, (False, True)):
        source = _NESTED.format(
            head=head, inner=inner, default="Inner()", outer=outer, is_new=is_new
        )
        for releases in (5, 4, 4), (4, 5, 5), (5, 5, 5):
            name = f"{head!r} has {inner!r} in {outer}; new holder: {is_new}; releases {releases}."
            yield name, run_nested, (source, releases, is_new)


def trials():
    yield from nested_trials()
    yield from quick_trials()


def quick_trials():
    for head, inner in product(_HEADS, (*_INNER_FIELDS[:2], _INNER_FIELDS[-1])):
        source = _NESTED.format(
            head=head, inner=inner, default="Inner()", outer="made(Middle)", is_new=False
        )
        releases = 5, 5, 5, 3, 3, 3
        yield (
            f"{head!r} with {inner!r} is rolled back.",
            run_nested,
            (source, releases, False, False),
        )
    for each in product(("age", "size"), ("Inner(1)", "Inner()", "(Inner(Inner(1)),)")):
        yield "A class loses {}, is in the default {}, and goes.".format(*each), run_gone, each
    for (later, outer), step in product(_RIVALS, (1, -1)):
        source = _NESTED.format(
            head=_HEADS[0], inner=_INNER_FIELDS[0], default=None, outer=outer, is_new=False
        )
        releases = (later, 4, 4)[::step]
        yield f"Releases {releases} add {outer}.", run_nested, (source, releases, True, False)
    for each in product(_UNSTORED, ("make()", "(1, make())"), (False, True)):
        yield "New hooks meet '{}' with {}; random: {}.".format(*each), run_hooks, each
    for each in product(_SKIPS, _FORMS, range(3)):
        yield (
            "With the change {} inside {}, member {} skips a release.".format(*each),
            run_skip,
            each,
        )
    for seed in range(8):
        yield f"The defaults of two classes contain each other, seed {seed}.", run_cycle, (seed,)
    for each in product(_CHANGES, ("make()", "(1, make())", "Middle()"), (1, 3)):
        yield "'{}' for the default {}, and a value of release {}.".format(*each), run_change, each
    for each in product(_HISTORIES, _VALUES, _FORMS):
        # Hooks are not tried on values from before the schema, unless that has them too.
        if each[:2] == ("outer inner make replace raise", "Mail('')"):
            continue
        yield "After {}, a release cannot read {} in {}.".format(*each), run, each


def release(inner, outer):
    return _SOURCE.format(
        *(f"part: object = {each}" if each else "pass" for each in (inner, outer))
    )


def roll(cluster, source):
    for node in cluster.nodes:
        node.start(Program(source), node.checkpoint())
        cluster.prepare(node)


def run(history, value, form):
    inner = outer = ""
    cluster = Cluster(release(inner, outer), 3)
    node = cluster.nodes[0]
    for step in history.split():
        if step == "make":
            cluster.call(node, "make")
        elif step == "raise":
            cluster.raise_version(4)
        else:
            inner = {"inner": form.format(value), "replace": "None"}.get(step, inner)
            outer = form.format("Inner()") if step == "outer" else outer
            roll(cluster, release(inner, outer))
    try:
        roll(cluster, release(inner, outer).replace("STRICT = False", "STRICT = True"))
    except Refused as error:
        if not _HISTORIES[history]:
            raise Wrong(f"refused: {error}") from None
    else:
        if _HISTORIES[history]:
            raise Wrong("the release is not refused")
        cluster.call(node, "use")


def run_change(words, default, made_in):
    source = _CHANGING.format(_CHANGES[words], default)
    cluster = Cluster("RELEASE = 1" + source)
    for number in range(1, 6):
        if number == made_in:
            cluster.call(cluster.nodes[0], "make")
        try:
            roll(cluster, f"RELEASE = {number + 1}{source}")
        except Refused as error:
            if (number, made_in) != (5, 1) or words not in str(error):
                raise Wrong(f"refused: {error}") from None
            return
    if made_in == 1:
        raise Wrong("the release is not refused")
    cluster.call(cluster.nodes[0], "use")


def run_skip(change, form, early):
    """The members agree, and each can restart; the inner field has had two defaults, if any."""
    cluster = Cluster(release(change[0] and "0", ""))
    roll(cluster, release(change[0], ""))
    cluster.call(cluster.nodes[0], "make")
    sources, shown = [release(inner, form.format("Inner()")) for inner in change], set()
    # The later release also withdraws a field, so it need not have more new ones.
    sources[0] = sources[0].replace("class Outer:", "class Outer:\n    size: int = 0")
    for at, node in [*enumerate(cluster.nodes)] * 2:
        try:
            node.start(Program(sources[at == early]), node.checkpoint())
        except Refused as error:
            raise Wrong(f"refused: {error}") from None
        cluster.prepare(node)
        cluster.call(node, "make")
        if at != early:
            shown.update(map(repr, cluster.call(node, "use")))
    if len(shown) > 1:
        raise Wrong(f"a value has changed: {shown}")
    roll(cluster, sources[1])
    cluster.call(node, "use")


def run_nested(source, releases, calls_wait, finishes=True):
    """The members agree, each can restart, and a set finds its items throughout."""
    cluster, ids = Cluster("RELEASE = 1" + source), count()
    for number in 2, 3:
        roll(cluster, f"RELEASE = {number}{source}")
    for step, number in enumerate(releases * 2 + (5, 5, 5) * finishes):
        node = cluster.nodes[step % 3]
        try:
            node.start(Program(f"RELEASE = {number}{source}"), node.checkpoint())
        except Refused as error:
            raise Wrong(f"refused: {error}") from None
        cluster.prepare(node)
        if (step >= 2 or not calls_wait) and not cluster.call(node, "make", next(ids)):
            raise Wrong("a set misses its item")


def run_gone(field, default):
    """A member without the class of a carried default writes the same row as the others."""
    source = _GONE.format(field, default)
    cluster = Cluster("RELEASE = 1" + source)
    for number in range(2, 6):
        roll(cluster, f"RELEASE = {number}{source}")
    for node in cluster.nodes:
        node.start(Program("RELEASE = 6" + source), node.checkpoint())
        cluster.prepare(node)
        cluster.call(node, "change")


def run_hooks(field, default, is_random):
    source = _CHANGING.replace("if RELEASE > 1: part: object = {} if RELEASE < 3 else None", field)
    source = source.format(_CHANGES["would move"], default)
    source = source if is_random else source.replace("uuid.uuid4().hex", "'a'")
    cluster = Cluster("RELEASE = 1" + source)
    cluster.call(cluster.nodes[0], "make")
    try:
        for number in range(2, 7):
            roll(cluster, f"RELEASE = {number}{source}")
    except Refused as error:
        if not is_random or "would move" not in str(error):
            raise Wrong(f"refused: {error}") from None
    else:
        if is_random:
            raise Wrong("the release is not refused")
        cluster.call(cluster.nodes[0], "make")


def run_cycle(seed):
    """Each release changes one field; it is refused, or all values stay readable."""
    random, held = Random(seed), {"Inner": "", "Outer": ""}

    def source(held):
        made = {name: f"{name}({'part=None' * bool(held[name])})" for name in held}
        fields = (each and _FORMS[1].format(made.get(each)) for each in held.values())
        return release(*fields).replace("put(Outer())", "put([Inner(), Outer()])")

    cluster = Cluster(source(held))
    node = cluster.nodes[0]
    for _ in range(8):
        changed = held | {random.choice([*held]): random.choice(["", "", "None", *held])}
        disk = node.checkpoint()
        try:
            node.start(Program(source(changed)), disk)
        except Refused:
            node.start(Program(source(held)), disk)
        else:
            cluster.call(node, "use")
            roll(cluster, source(held := changed))
        cluster.call(node, "make")
        cluster.call(node, "use")
