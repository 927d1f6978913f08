"""Large initial values keep their order, and background work does not convert them repeatedly."""

import json
from unittest.mock import Mock

import pytest

from raftd.objects.apply.outdated_keys import key_commands
from raftd.objects.apply.persist import shapes_command
from raftd.objects.apply.recording import warn_of_entry
from raftd.objects.format import instances
from raftd.objects.format.features import features_at
from raftd.objects.state import shapes
from tests.objects.changes.cluster import Cluster, Node, Program

pytestmark = pytest.mark.usefixtures("declared")

SOURCE = """
import raftd
from dataclasses import dataclass
from raftd import ReplicatedDict as Dict, ReplicatedSet as Set

@raftd.storable
@dataclass(frozen=True)
class Host:
    number: int = %d

@dataclass(frozen=True)
class Mail:
    text: str

raftd.storable(Mail, encode=lambda mail: mail.text, decode=lambda text: Mail(text.lower()))

class Site(raftd.Replicated):
    def __init__(self, value):
        self.value = value

class Root(raftd.Replicated):
    def __init__(self):
        self.hosts = Set()
        self.seed = %s
"""


def _deploy(cluster, seed, default=0):
    for node in cluster.nodes:
        node.start(Program(SOURCE % (default, seed)), node.checkpoint())


@pytest.fixture
def too_large(monkeypatch):
    monkeypatch.setattr(Cluster, "prepare", Cluster.record)


@pytest.mark.sample(4)
@pytest.mark.usefixtures("too_large")
@pytest.mark.parametrize("item", ["text", "Mail(text)", "Host(Mail(text))", "(1, Mail(text))"])
@pytest.mark.parametrize("fill", ["Set(%s)", "Set(); self.seed.update(%s)"])
def test_items_that_become_one_keep_their_order_in_a_restart(fill, item):
    seed = fill % f"{item} for text in 'Cbca'"
    cluster = Cluster(SOURCE % (0, seed))
    node = cluster.nodes[0]
    cluster.call(node, "seed.add", 0)
    before = repr(list(node.root.seed))
    _deploy(cluster, seed)
    node.program.enter()
    assert repr(list(node.root.seed)) == before


VALUES = ["Set([Host(%d)])", "Dict({'a': Host(%d)})", "Site(Set([Host(%d)]))"]


@pytest.mark.sample(4)
@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize("is_changed", [False, True])
def test_an_idle_leader_reads_no_initial_item(is_changed, value, monkeypatch):
    cluster = Cluster(SOURCE % (0, f"Site({value % 1})"))
    _deploy(cluster, f"Site({value % (1 + is_changed)})")
    due = cluster.nodes[-1].machine._raftd_next_command
    members = [node.announced for node in cluster.nodes]
    command = due(members) if is_changed else None  # It stays due while it is refused.
    assert bool(command) == is_changed
    monkeypatch.setattr(instances, "read", read := Mock(wraps=instances.read))
    assert due(members) == command
    read.assert_not_called()


@pytest.mark.usefixtures("too_large")
@pytest.mark.parametrize("value", [*VALUES, "[Host(%d)]"])
def test_an_entry_with_corrected_keys_reads_no_other_value(value, monkeypatch):
    cluster = Cluster(SOURCE % (0, value % 1), 3)
    node = cluster.nodes[0]
    cluster.call(node, "hosts.add", node.program.enter().Host(0))
    _deploy(cluster, value % 1, default=5)
    cluster.raise_version(4)
    commands = list(filter(None, key_commands(node.machine.state)))
    monkeypatch.setattr(instances, "read", read := Mock(wraps=instances.read))
    for command in commands:
        cluster.propose(node, command)
    read.assert_not_called()
    assert node.program.enter().Host(0) in node.root.hosts


@pytest.mark.usefixtures("too_large")
def test_the_first_change_makes_no_parser_for_each_plain_item(monkeypatch):
    cluster = Cluster(SOURCE % (0, "Set(range(100))"))
    monkeypatch.setattr(json, "JSONDecoder", made := Mock(wraps=json.JSONDecoder))
    cluster.call(cluster.nodes[0], "seed.add", -1)
    assert made.call_count < 100


@pytest.mark.parametrize("value", [*VALUES, "raftd.ReplicatedQueue([%d])", "[%d]"])
@pytest.mark.parametrize("hooks", ["encode=tick, decode=complex", "encode=abs, decode=tick"])
def test_a_shape_is_not_replaced_for_ever_if_hooks_read_a_clock(hooks, value):
    source = SOURCE % (0, f"Site({value.replace('%d', '1j')})")
    kind = "complex" if hooks.endswith("tick") else "int"
    source += f"clock = iter(range(10**6)); tick = lambda _: {kind}(next(clock))\n"
    node = Node(Program(f"{source}raftd.storable(complex, {hooks})"), 4)
    node.apply(shapes_command(node.machine.state, features_at(4)))
    for _ in range(5):
        if command := node.machine._raftd_next_command([node.announced]):
            node.apply(command)
    assert command is None


@pytest.mark.parametrize("value", [*VALUES, "[Host(%d)]"])
def test_a_further_call_reads_no_value_that_differs_between_new_members(value, monkeypatch):
    cluster = Cluster(SOURCE % (0, "0"))
    method = "\n    @raftd.replicated\n    def ping(self): pass"
    for number, node in enumerate(cluster.nodes[:2]):
        source = SOURCE % (0, f"0; self.new = {value % number}{method}")
        node.start(Program(source), node.checkpoint())
    monkeypatch.setattr(instances, "read", read := Mock(wraps=instances.read))
    for _ in range(2):
        read.reset_mock()
        assert not node.machine.lacks(b'["ping",[],{},[]]', cluster.nodes[0].announced)
    read.assert_not_called()


@pytest.mark.sample(4)
@pytest.mark.parametrize("value", ["Set(range(%d))", "'x' * %d", "Site([0] * %d)"])
@pytest.mark.parametrize("more", ["", "self.new = {}", "self.seed.new = {}", "del self.seed.old"])
def test_a_shape_that_outgrows_an_entry_holds_up_nothing(value, more):
    seed = f"Site({value}); self.seed.old = 0; %s"
    cluster = Cluster(SOURCE % (0, seed % (1, "")))
    for number, node in enumerate(cluster.nodes):
        node.start(Program(SOURCE % (0, seed % (1000, more.format(number)))), node.checkpoint())
    members, state = [each.announced for each in cluster.nodes], node.machine.state
    while command := node.machine._raftd_next_command(members, 1000):
        assert len(command) <= 1000
        node.apply(command)
    assert not state.unstored
    assert ("seed.old" in shapes.recorded(state)) != more.startswith("del")


@pytest.mark.sample(3)
@pytest.mark.parametrize("value", ["Set(['x' * (%d // 2)])", "'é' * (%d // 2)", "Site('x' * %d)"])
@pytest.mark.parametrize("sizes", [(2000, 9), (9, 2000), (600, 9, 600), (600, 600, 2000, 600)])
def test_the_shapes_that_fit_into_an_entry_are_replaced(value, sizes, caplog):
    def seed(sizes):
        return "0" + "".join(f"; self.s{at} = Site({value % n})" for at, n in enumerate(sizes))

    cluster = Cluster(SOURCE % (0, seed([1] * len(sizes))))
    _deploy(cluster, seed(sizes))
    node, members = cluster.nodes[-1], [each.announced for each in cluster.nodes]
    warn_of_entry.cache_clear()
    while command := node.machine._raftd_next_command(members, 1000):
        assert len(command) <= 1000
        node.apply(command)
    recorded, own = shapes.recorded(node.machine.state), shapes.own_parts(node.machine.state)
    kept = [part.path for part in own if recorded[part.path] != part.as_utf8().as_row()]
    assert [path[:2] for path in kept] == [f"s{at}" for at, n in enumerate(sizes) if n > 1000]
    assert all(path in caplog.text for path in kept)


FILLED_BY_CALLS = """
import raftd

class Root(raftd.Replicated):
    def __init__(self):
        %s
        self.seats, self.tags = raftd.ReplicatedDict(), raftd.ReplicatedSet()
        for n in range(30):
            self.seats[f"s{n}"] = 0
            self.tags.add(n)
"""


@pytest.mark.sample(2)
@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("other", ["", "self.also = raftd.ReplicatedSet(); self.also.add(1)"])
@pytest.mark.parametrize(
    "call",
    [
        ("tags.add", "new"),
        ("seats.set", "new", 1),
        ("seats.set", "s1", 1),
        ("seats.set", "s1", b"tagged"),
        ("seats.update", {"s1": 1, "new": 1}),
    ],
)
def test_the_calls_of_a_constructor_affect_neither_order_nor_checksum(
    call, other, version, monkeypatch
):
    monkeypatch.setattr(Cluster, "prepare", Mock())  # As if the items did not fit into an entry.
    cluster = Cluster(FILLED_BY_CALLS % "", version)
    first, _, last = cluster.nodes
    last.start(Program(FILLED_BY_CALLS % other), last.checkpoint())
    cluster.call(first, "seats.pop", "s0")
    cluster.call(first, "tags.discard", 0)
    if version == 3:
        cluster.raise_version(4)
    cluster.call(first, *call)
    last.start(Program(FILLED_BY_CALLS % other), last.checkpoint())
    assert [*last.root.seats, *last.root.tags] == [*first.root.seats, *first.root.tags]
