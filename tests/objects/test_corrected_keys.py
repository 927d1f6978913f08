"""The correction of keys at cluster version 4 loses no item of a set, and hides none."""

import itertools
import random
from unittest.mock import Mock

import pytest

from raftd.objects.apply import outdated_keys
from raftd.objects.apply.outdated_keys import key_commands
from tests.objects.changes.cluster import Cluster, Program
from tests.objects.changes.places import HOLDERS

pytestmark = pytest.mark.usefixtures("declared")

SOURCE = f"""
import enum, pydantic, raftd
from dataclasses import dataclass, field
{HOLDERS}
%s

class Root(raftd.Replicated):
    def __init__(self):
        self.tags = raftd.ReplicatedSet()

    @raftd.replicated
    def add(self, item):
        return self.tags.add(eval(item))

    @raftd.replicated
    def swap(self):
        self.tags, self.spare = getattr(self, "spare", raftd.ReplicatedSet()), self.tags
"""
PLACES = ["%s", "Box(%s)", "Label([%s])", "Label(dict(é=%s))", "(1, frozenset([Box(%s)]))"]

DATACLASS = "@raftd.storable\n@dataclass(frozen=True)\nclass Tag:\n    "
HOOKS = "class Tag(Box): pass\nraftd.storable(Tag, encode=lambda tag: %s, decode=lambda data: %s)"
WITH_FIELDS = {
    "dataclass": DATACLASS + "part: float = 0.57",
    "unset field": DATACLASS + "part: float\n    a: int = field(init=False)",
    "property": "@raftd.storable\n@dataclass(unsafe_hash=True)\nclass Tag:"
    "\n    part: float = property(lambda tag: tag._n, lambda tag, n: setattr(tag, '_n', n))",
    "own hash": "@raftd.storable\n@dataclass(eq=False)\nclass Tag:\n    part: float"
    "\n    def __post_init__(self): self.n = 1\n    def __hash__(self): return 1",
    "unset private": "@raftd.storable\nclass Tag(pydantic.BaseModel, frozen=True):"
    "\n    part: float\n    _a: int",
}
EDITING = {
    "drops a key": HOOKS % ("dict(v=1, n=tag.part)", "Tag(data.pop('v', 1) * data['n'])"),
    "adds a key": HOOKS % ("dict(n=tag.part)", "Tag(data.setdefault('v', 1) * data['n'])"),
    "sorts": HOOKS % ("[tag.part, 0]", "Tag(data.sort() or data[1])"),
}
ROUNDING = {
    "in encode": HOOKS % ("int(tag.part * 100)", "Tag(data / 100)"),
    "in decode": HOOKS % ("tag.part", "Tag(round(data, 1))"),
}
KINDS = WITH_FIELDS | EDITING | ROUNDING


def _restart(node, source):
    node.start(Program(source), node.checkpoint())


def _deploy(cluster, source):
    for node in cluster.nodes:
        _restart(node, source)
        cluster.prepare(node)


def _commands(node, entry_bytes=10_000):
    node.program.enter()
    return list(filter(None, key_commands(node.machine.state, entry_bytes)))


def _propose(cluster, node, entry_bytes=10_000):
    for command in _commands(node, entry_bytes):
        cluster.propose(node, command)
    node.program.enter()


def _correct(cluster):
    cluster.raise_version(4)
    _propose(cluster, cluster.nodes[0])


def _assert_has(cluster, items):
    node = cluster.nodes[0]
    assert len(node.root.tags) == len(items)
    assert all(eval(item, vars(node.program.enter())) in node.root.tags for item in items)
    assert not any(cluster.call(node, "add", item) for item in items)


def _filled(kind, place):
    cluster = Cluster(SOURCE % KINDS[kind], 3)
    items = [place % f"Tag(part={part})" for part in (0.57, 0.58)]
    assert all(cluster.call(cluster.nodes[0], "add", item) for item in items)
    return cluster, items


@pytest.mark.sample(3)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("entry_bytes", [800, 10_000])
@pytest.mark.parametrize("pairs", list(itertools.permutations(["1, 1", "1, 2", "2, 1", "2, 2"])))
def test_an_item_takes_the_outdated_key_of_another(place, entry_bytes, pairs):
    first, second = (SOURCE % f"{DATACLASS}a: int = {n}\n    b: int = {n}" for n in (1, 2))
    cluster, items = Cluster(first, 3), [place % f"Tag({pair})" for pair in pairs]
    assert all(cluster.call(cluster.nodes[0], "add", item) for item in items)
    for node in cluster.nodes:
        _restart(node, second)
    assert cluster.call(cluster.nodes[0], "add", place % "Tag(1, 1)")  # A duplicate.
    cluster.raise_version(4)
    late = _commands(cluster.nodes[1], entry_bytes)
    _propose(cluster, cluster.nodes[0], entry_bytes)
    for command in late:
        cluster.propose(cluster.nodes[1], command)
    _assert_has(cluster, items)


@pytest.mark.sample(6)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", KINDS)
def test_the_items_of_an_unchanged_program_are_found_afterwards(kind, place):
    cluster, items = _filled(kind, place)
    _correct(cluster)
    _assert_has(cluster, items)


@pytest.mark.sample(5)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", ["dataclass", "unset field", "unset private", *ROUNDING])
def test_a_member_without_the_inner_class_has_the_same_keys(kind, place):
    cluster, items = _filled(kind, place)
    first, _, last = cluster.nodes
    _restart(last, SOURCE % "")
    _correct(cluster)
    last.program.enter()
    assert [item in last.root.tags for item in last.root.tags] == [True] * len(items)
    assert last.is_up
    assert last.digest == first.digest


@pytest.mark.sample(10)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", EDITING)
def test_reads_and_initial_items_have_the_keys_of_calls_before(kind, place):
    items = [place % "Tag(1)", place % "Tag(2)"]
    cluster = Cluster((SOURCE % KINDS[kind]).replace("Set()", f"Set([{items[0]}])", 1), 3)
    assert cluster.call(cluster.nodes[0], "add", items[1])
    _assert_has(cluster, items)


@pytest.mark.sample(5)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("lacking", [[0], [2], [0, 1, 2]])
@pytest.mark.parametrize(
    ("kind", "instead"),
    [(kind, "") for kind in KINDS]
    + [(kind, HOOKS % ("1 / 0", "Tag(data)")) for kind in EDITING]
    + [(kind, HOOKS % ("tag.part", "1 / 0")) for kind in EDITING],
)
def test_members_that_cannot_read_an_item_leave_its_key_to_others(kind, instead, lacking, place):
    cluster, items = _filled(kind, place)
    for at in lacking:
        _restart(cluster.nodes[at], SOURCE % instead)
    _correct(cluster)
    assert len(cluster.running()) == len(cluster.nodes)
    for at in lacking:
        _restart(cluster.nodes[at], SOURCE % KINDS[kind])
    cluster.prepare(cluster.nodes[0])
    _propose(cluster, cluster.nodes[0])
    _assert_has(cluster, items)
    assert not _commands(cluster.nodes[0])


@pytest.mark.parametrize("place", PLACES)
def test_the_items_of_a_class_that_is_declared_after_the_start_are_found(place):
    cluster, items = _filled("dataclass", place)
    for node in cluster.nodes:
        _restart(node, SOURCE % "")
    _correct(cluster)
    for node in cluster.nodes:
        exec(KINDS["dataclass"], vars(node.program.enter()))
    cluster.nodes[0].program.enter()
    _assert_has(cluster, items)


@pytest.mark.parametrize("kind", ROUNDING)
def test_an_item_that_keeps_an_outdated_key_displaces_no_other(kind):
    host = DATACLASS.replace("Tag", "Host") + "cost: object = field(compare=False)\n    port: int"
    first, second = (SOURCE % f"{KINDS[kind]}\n{host} = {port}" for port in (80, 443))
    cluster = Cluster(first, 3)
    for item in ("Host(Tag(0.58), 80)", "Host(None, 443)"):
        assert cluster.call(cluster.nodes[0], "add", item)
    for node in cluster.nodes:
        _restart(node, second)
    _correct(cluster)
    assert {item.port for item in cluster.nodes[0].root.tags} == {80, 443}


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", WITH_FIELDS)
def test_a_new_class_changes_no_key_of_items_that_carry_a_removed_one(kind):
    host = DATACLASS.replace("Tag", "Host") + "port: int = 80\n"
    cluster = Cluster(SOURCE % host)
    _deploy(cluster, SOURCE % f"{host}    tag: object = None\n{KINDS[kind]}")
    node = cluster.nodes[0]
    assert all(cluster.call(node, "add", f"Host(tag=Tag(part={part}))") for part in (1, 2))
    keys = list(node.root.tags.items)
    _deploy(cluster, SOURCE % host)
    _deploy(cluster, SOURCE % (host + host.replace("Host", "Site")))
    _propose(cluster, node)
    assert list(node.root.tags.items) == keys


@pytest.mark.sample(3)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(
    ("kind", "lacking"),
    [*itertools.product(KINDS, [[], [0, 1, 2]]), *itertools.product(WITH_FIELDS, [[2]])],
)
def test_a_set_that_a_method_moves_keeps_its_items(kind, lacking, place):
    cluster, items = _filled(kind, place)
    _correct(cluster)
    for at in lacking:
        _restart(cluster.nodes[at], SOURCE % "")
    for _ in range(2):
        cluster.call(cluster.nodes[0], "swap")
    _deploy(cluster, SOURCE % KINDS[kind])
    _assert_has(cluster, items)


@pytest.mark.sample(5)
@pytest.mark.parametrize("step", range(4))
@pytest.mark.parametrize("removal", [("tags.discard", 0), ("tags.clear",)])
@pytest.mark.parametrize("others", [[], [0]])
def test_a_set_that_moves_during_the_correction_is_corrected(others, removal, step):
    cluster, items = _filled("drops a key", "%s")
    node = cluster.nodes[0]
    cluster.call(node, "swap")
    cluster.call(node, "tags.update", others)
    cluster.raise_version(4)
    for at, command in enumerate(key_commands(node.machine.state)):
        if at == step:
            cluster.call(node, *removal)
            cluster.call(node, "swap")
        if command:
            cluster.propose(node, command)
        node.program.enter()
    _assert_has(cluster, items)
    assert not _commands(node)


@pytest.mark.sample(2)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("at", [0, 2])
@pytest.mark.parametrize(
    "other",
    [
        "self._more = Set(ITEMS[::-1])",
        "self._also = Set([1]); self._more = Set(ITEMS)",
        "self._more = Set(); self._more.update(ITEMS)",
        "self._more = Set(); list(map(self._more.add, ITEMS[::-1]))",
    ],
)
def test_initial_items_that_each_member_has_stored_itself_move_on_all(other, at, place):
    def release(default, line):
        items = f"Set, ITEMS = raftd.ReplicatedSet, [{place % 'Tag(n, 1)'} for n in range(3)]"
        source = SOURCE % f"{DATACLASS}a: int\n    b: int = {default}\n{items}"
        return source.replace("Set()", f"Set(); {line}", 1)

    cluster, usual = Cluster(release(1, ""), 3), "self._more = Set(ITEMS)"
    for node in cluster.nodes:
        _restart(node, release(1, other if node is cluster.nodes[at] else usual))
    assert cluster.call(cluster.nodes[0], "_more.add", 0)
    for node in cluster.nodes:
        _restart(node, release(2, usual))
    _correct(cluster)
    for node in cluster.nodes:
        assert all(item in node.root._more for item in node.program.enter().ITEMS)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("entry_bytes", [100, 200, 10_000])
@pytest.mark.parametrize("value", ["n + 1", "n - 1", "(n + 1) % 40", "39 - n", "n * 7 % 41"])
def test_a_renumbered_enum_costs_one_key_for_each_item(value, entry_bytes, seed, monkeypatch):
    members = "{f'T{n}': %s for n in range(40)}"
    source = f"Tag = raftd.storable(enum.IntEnum('Tag', {members}))"
    cluster, items = Cluster(SOURCE % (source % "n"), 3), [f"Tag.T{n}" for n in range(40)]
    if seed:
        random.Random(seed).shuffle(items)
    assert all(cluster.call(cluster.nodes[0], "add", item) for item in items)
    for node in cluster.nodes:
        _restart(node, SOURCE % (source % value))
    cluster.raise_version(4)
    monkeypatch.setattr(outdated_keys, "_STEP_ITEMS", 7)
    monkeypatch.setattr(
        outdated_keys, "corrected_key", made := Mock(wraps=outdated_keys.corrected_key)
    )
    late = _commands(cluster.nodes[0], entry_bytes)
    assert made.call_count == len(items)
    # Two members take turns, and one of them has made its commands from the former rows.
    node.program.enter()
    for pair in itertools.zip_longest(key_commands(node.machine.state), late):
        for command in filter(None, pair[:: 1 if seed % 2 else -1]):
            cluster.propose(node, command)
        node.program.enter()
    _assert_has(cluster, items)


@pytest.mark.sample(5)
@pytest.mark.parametrize("place", PLACES[1:])
@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("value", ["[%s]", "{%s: 1}", "{%s: 1, 2: 3}", "{%s: 1, '$raftd': 3}"])
@pytest.mark.parametrize("base", ["str", "int", "float"])
def test_an_item_with_a_part_that_is_stored_as_its_plain_type_is_found(base, value, version, place):
    undeclared = f"Size = enum.Enum('Size', dict(S='1'), type={base})\n"
    cluster, item = Cluster(SOURCE % undeclared, version), place % (value % "Size.S")
    assert cluster.call(cluster.nodes[0], "add", item)
    _deploy(cluster, SOURCE % (undeclared + KINDS["dataclass"]))
    if version == 3:
        cluster.raise_version(4)
    _propose(cluster, cluster.nodes[0])
    _assert_has(cluster, [item])


@pytest.mark.sample(3)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", ["dataclass", "unset field"])
def test_a_step_reads_few_large_items(kind, place, monkeypatch):
    cluster = Cluster(SOURCE % KINDS[kind], 3)
    node, items = cluster.nodes[0], [place % f"Tag('{n}' * 20_000)" for n in range(5)]
    assert all(cluster.call(node, "add", item) for item in items)
    cluster.raise_version(4)
    monkeypatch.setattr(
        outdated_keys, "corrected_key", made := Mock(wraps=outdated_keys.corrected_key)
    )
    for command in key_commands(node.machine.state):
        assert made.call_count <= 2
        made.reset_mock()
        if command:
            cluster.propose(node, command)
        node.program.enter()
    _assert_has(cluster, items)


def test_no_item_is_read_until_the_cluster_has_accepted_an_entry(monkeypatch):
    cluster, _ = _filled("dataclass", "%s")
    cluster.raise_version(4)
    monkeypatch.setattr(
        outdated_keys, "corrected_key", made := Mock(wraps=outdated_keys.corrected_key)
    )
    assert next(filter(None, key_commands(cluster.nodes[0].machine.state)))
    made.assert_not_called()
