"""Applying at each cluster version: the raise, named state machines, and code that cannot apply."""

import pytest

from raft.eraftpb import ConfState, Entry
from raftd.state_machine import CannotApply, CommandRefused, StateMachine, create
from raftd.state_machine.applier import Applier, ApplyError, ApplyOutcome
from raftd.state_machine.hosted import read_refusal
from raftd.storage.identity import Identity
from raftd.storage.log_store import LogStore
from raftwire import kv
from raftwire.envelope import CONTROL, PROPOSAL, pack_named, pack_origin
from raftwire.peer import ControlCommand
from raftwire.proto.peer_pb2 import AdvanceClock, SetVersion
from tests.harness.memory_store import MemoryStore

UNIX_MS = 1_800_000_000_000


class Notes(StateMachine):
    """Holds its writes back, as machines of release 0.1a may."""

    name = "notes"

    def open(self, reader):
        self.held = []

    def apply(self, context, command):
        if command == b"refuse":
            raise CommandRefused("not now", reason="busy")
        if command == b"newer":
            raise CannotApply("it needs notes 2.0")
        if command == b"fail":
            raise KeyError(command)
        self.held.append(command)
        return b"%d" % context.log_time_ms

    def finish(self, context):
        while self.held:
            context.put_once(self.held.pop(), b"")

    def query(self, reader, request):
        return b" ".join(key for key, _ in reader.scan())


class Ticking(Notes):
    def advance(self, context):
        context.put(b"ticked", b"")


class Node:
    def __init__(self, default, **machines):
        identity = Identity(bytes(16), 1, default.name)
        self.store = LogStore.create(MemoryStore(), identity, conf_state=ConfState(voters=[1, 2]))
        self.start(default, **machines)

    def start(self, default, **machines):
        self.applier = Applier(self.store, default, None, machines=machines)

    def apply(self, *items):
        first = self.applier.index + 1
        entries = [
            Entry(index=first + at, term=1, context=context, data=data)
            for at, (context, data) in enumerate(items)
        ]
        batch = self.store.new_batch()
        results = self.applier.apply(batch, entries)
        self.store.write(batch)
        return results[-1]


def plain(data):
    return pack_origin(PROPOSAL, 1, 1, 1), data


def named(machine, data):
    return pack_named(1, 1, 1, "", machine), data


def control(**command):
    return pack_origin(CONTROL, 1, 1, 1), ControlCommand(**command).SerializeToString()


def raise_to(version=2, members=(1, 2)):
    return control(set_version=SetVersion(version=version, members=members, unix_ms=UNIX_MS))


def test_writes_that_are_held_back_survive_the_failure_of_a_later_command():
    node = Node(Notes())
    node.apply(plain(b"a"), plain(b"fail"), plain(b"b"))
    node.start(Notes())
    assert node.applier.query(b"") == b"a b"


def test_a_method_that_only_shares_the_name_finish_is_not_called():
    class Jobs(Notes):
        def finish(self, job, result):
            raise AssertionError

    assert Node(Jobs()).apply(plain(b"a")).outcome is ApplyOutcome.APPLIED


def test_reason_codes_begin_with_version_2():
    node = Node(Notes())
    assert node.apply(plain(b"refuse")).result == b"not now"
    result = node.apply(raise_to(), plain(b"refuse")).result
    assert read_refusal(result) == ("not now", "busy")


@pytest.mark.parametrize("reason", [404, b"busy", KeyError("a")])
def test_a_reason_that_is_not_text_is_left_out(reason):
    class Refusing(Notes):
        def apply(self, context, command):
            raise CommandRefused("not now", reason=reason)

    applied = Node(Refusing()).apply(raise_to(), plain(b"a"))
    assert (applied.outcome, applied.result) == (ApplyOutcome.REFUSED, b"not now")


def test_a_refusal_whose_text_fails_is_a_failure_of_the_machine():
    class Missing(CommandRefused):
        def __str__(self):
            return self.args[0]

    class Refusing(Notes):
        def apply(self, context, command):
            raise Missing(404)

    applied = Node(Refusing()).apply(raise_to(), plain(b"a"))
    assert applied.outcome is ApplyOutcome.REFUSED
    assert b"failed at this command (TypeError)" in applied.result


def test_the_raise_is_refused_if_it_does_not_name_every_member():
    node = Node(Notes())
    assert node.apply(raise_to(members=[1])).outcome is ApplyOutcome.REFUSED
    assert (node.applier.settings.cluster_version, node.store.identity.format) == (1, 1)


@pytest.mark.parametrize("used", [False, True])
def test_the_clock_starts_at_unix_time_only_before_anything_is_stored(used):
    node = Node(Notes())
    result = node.apply(*[plain(b"a")] * used, raise_to(), plain(b"b")).result
    assert int(result) == (0 if used else UNIX_MS)


@pytest.mark.parametrize(
    ("entry", "words"),
    [
        (plain(b"newer"), "needs notes 2.0"),
        (named("bank", b"x"), "state machine 'bank'"),
        (raise_to(99), "cluster version 99"),
    ],
)
def test_an_entry_that_this_code_cannot_apply_has_no_result(entry, words):
    node = Node(Notes())
    node.apply(raise_to())
    with pytest.raises(ApplyError, match=words):
        node.apply(entry)
    assert node.store.applied.index == 1


def test_named_machines_have_their_own_records():
    node = Node(Notes(), a=Notes(), ab=Notes())
    node.apply(raise_to(), plain(b"0"), named("a", b"b1"), named("ab", b"1"))
    node.start(Notes(), a=Notes(), ab=Notes())
    assert [node.applier.named(name).query(b"") for name in ("", "a", "ab")] == [b"0", b"b1", b"1"]


def test_hooks_run_only_on_machines_that_the_log_has_used():
    node = Node(Notes(), extra=Ticking())
    node.apply(raise_to())
    assert node.applier.named("extra").query(b"") == b""
    node.apply(named("extra", b"a"), control(advance_clock=AdvanceClock(since_index=1)))
    assert node.applier.named("extra").query(b"") == b"a ticked"
    node.start(Notes())
    with pytest.raises(ApplyError, match="'extra'"):
        node.apply(control(advance_clock=AdvanceClock(since_index=3)))


def test_kv_does_not_repeat_revisions_after_the_restore_of_an_older_backup():
    node = Node(create("log"))
    node.applier.skip_positions(2 * 10**15)
    result = node.apply(raise_to(), named("kv", kv.put(b"a", b"1"))).result
    assert kv.read_result(result).revision > 2 * 10**15


def test_a_later_raise_does_not_move_the_revision():
    node = Node(create("log"))
    node.applier.skip_positions(2 * 10**15)
    first = node.apply(raise_to(2), named("kv", kv.put(b"a", b"1"))).result
    second = node.apply(raise_to(3), named("kv", kv.put(b"a", b"2"))).result
    assert kv.read_result(second).revision == kv.read_result(first).revision + 1
