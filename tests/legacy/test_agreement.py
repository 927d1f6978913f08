"""Members that were upgraded at different positions hold the same, and what 0.1a would hold."""

import random
from contextlib import closing

import pytest

from raft import Config, RawNode
from raft.eraftpb import Entry
from raftd.legacy import messages
from raftd.legacy.directory import open_store_blocking
from raftd.legacy.replay import Replay, mark
from raftd.state_machine.applier import Applier, ApplyError, ApplyOutcome
from raftd.state_machine.interface import MachineError
from raftd.state_machine.registry import create
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.log_store import LogStore
from raftwire import kv
from raftwire.envelope import CONTROL, PROPOSAL, pack_origin
from raftwire.proto.admin_pb2 import LogReadReply
from raftwire.proto.kv_pb2 import KvQuery, KvQueryResult, KvResult, KvWatch, KvWatchEvents
from raftwire.proto.peer_pb2 import ControlCommand
from tests.legacy.machines import Tally
from tests.legacy.old_data import OldLog, random_log, write_members


class Upgraded:
    """A migrated member without a network, to which the test commits entries."""

    def __init__(self, directory, machine=None):
        self.store = LogStore.open(open_store_blocking(directory, lambda _: None, lambda _: None))
        name = self.store.identity.state_machine
        machine = machine or (Tally() if name == "tally" else create(name))
        raw = RawNode(Config(id=1, applied=self.store.applied.index), self.store)
        self.applier = Applier(self.store, machine, raw.apply_conf_entry)
        self._replay = Replay(self.store, self.applier, raw.apply_conf_entry)

    def close(self):
        self.store.close()

    def commit_old(self, log, last):
        entries = [Entry.FromString(e.SerializeToString()) for e in log.entries[: last - 1]]
        for entry in entries:
            mark(entry)
        self.commit(entries[self.applier.index - 1 :])

    def commit(self, entries):
        store, applier, batch = self.store, self.applier, self.store.new_batch()
        store.append(batch, [entry for entry in entries if entry.index > store.last_index()])
        if entries and (applier.inherited or entries[0].sync_log):
            _, entries = self._replay(batch, entries)
            store.write(batch)
            applier.reload()
            batch = store.new_batch()
        applied = applier.apply(batch, entries)
        store.write(batch)
        return applied

    def elect(self):
        self.commit([Entry(index=self.applier.index + 1, term=self.applier.term + 1)])

    def propose(self, data, key="", kind=PROPOSAL):
        index, term = self.applier.index + 1, self.applier.term
        origin = pack_origin(kind, 1, 1, index, key)
        return self.commit([Entry(index=index, term=term, context=origin, data=data)])[0]

    def wait(self, milliseconds):
        step = {"since_index": self.applier.clock.advanced_at, "elapsed_ms": milliseconds}
        self.propose(ControlCommand(advance_clock=step).SerializeToString(), kind=CONTROL)

    def records(self):
        """Return all that is replicated, byte for byte."""
        families = ColumnFamily.STATE, ColumnFamily.SESSIONS
        applier = self.applier
        found = [dict(self.store.kv.scan(family)) for family in families]
        return self.store.applied, applier.settings, applier.addresses, found, self.store.conf_state

    def history(self, request):
        position, more = -1, True
        while more:
            page = self.applier.machine.changes(self.applier.reader, request, position)
            position, more = page.next, page.more
            yield page.data


def events(pages):
    return [event for page in pages for event in KvWatchEvents.FromString(page).events]


def proposals(pages):
    return [entry for page in pages for entry in LogReadReply.FromString(page).entries]


def assert_holds_what_the_release_held(member, machine, log, old):
    applier = member.applier
    assert applier.clock.now_ms == old["time_ms"]
    assert applier.addresses == old["addresses"]
    remembered = {key: applier.sessions.lookup(key.encode()) for key in log.keys}
    assert {key for key, record in remembered.items() if record} == old["keys"].keys()
    for key, (index, term, outcome, result, _) in old["keys"].items():
        record = remembered[key]
        assert (record.index, record.term, record.outcome) == (index, term, outcome)
        if machine == "kv" and outcome == ApplyOutcome.APPLIED and result:
            was, now = messages.Result.FromString(result), KvResult.FromString(record.result)
            for name in ("revision", "succeeded", "deleted"):
                assert getattr(now, name) == getattr(was, name)
            for pair, name in ((kv.current(now), "current"), (next(iter(now.prev), None), "prev")):
                expected = getattr(was, name).SerializeToString()
                assert (pair.SerializeToString() if pair else b"") == expected
        else:
            assert record.result == result
    if machine == "tally":
        assert applier.query(b"") == old["state"]
        return
    assert applier.machine.history.first == old["first"]
    if machine == "log":
        assert proposals(member.history(b"%d" % old["first"])) == proposals(old["history"])
        return
    found = KvQueryResult.FromString(applier.query(kv.range_(b"")))
    assert found == KvQueryResult.FromString(old["state"])
    watch = KvWatch(prefix=True, start_revision=old["first"], prev_kv=True).SerializeToString()
    assert events(member.history(watch)) == events(old["history"])


@pytest.mark.parametrize("machine", ["kv", "log", pytest.param("tally", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "run", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 30))]
)
def test_members_agree_wherever_they_were_upgraded(old_source, tmp_path, seed, machine, run):
    rng = random.Random(f"{seed} {machine} {run}")
    log = random_log(rng, machine, 500)
    positions = [1, *sorted(rng.sample(range(2, log.last - 20), 2)), log.last - 5, log.last]
    members = [(str(at), 1, 2, at, rng.randint(at, log.last)) for at in positions]
    old = write_members(old_source, tmp_path, machine, log, members)
    states = []
    for at in positions:
        with closing(Upgraded(tmp_path / str(at))) as member:
            while member.applier.index < log.last:
                member.commit_old(log, min(log.last, member.applier.index + rng.choice([1, 9, 90])))
                assert member.applier.digest == old["digests"][member.applier.index]
            inherited = member.records()
            member.elect()
            assert not member.applier.inherited
            assert (member.store.identity.format, member.applier.settings.cluster_version) == (2, 2)
            assert_holds_what_the_release_held(member, machine, log, old)
            ledger = keys.epoch_prefix(0) + keys.INHERITED
            assert not any(key.startswith(ledger) for key in member.records()[3][1])
            for number in range(40):
                member.propose(kv.put(f"a/{number % 5}", "v" * number), f"key{number}")
                member.wait(400)
            states.append((inherited, member.records()))
    for state in states:
        assert state == states[0]


def test_a_lagging_member_keeps_no_previous_value_that_the_others_lack(old_source, tmp_path):
    log = OldLog()
    log.control(set_settings={"history_count": 6})
    for number in range(9):
        log.kv(put={"key": b"k%d" % (number % 4), "value": b"%d" % number * 5000})
    log.kv(delete_range={"key": b"k", "prefix": True})
    log.kv(put={"key": b"other"})
    members = [(str(at), 1, 2, at, log.last) for at in (8, log.last)]
    old = write_members(old_source, tmp_path, "kv", log, members)
    with (
        closing(Upgraded(tmp_path / "8")) as lagging,
        closing(Upgraded(tmp_path / str(log.last))) as current,
    ):
        lagging.commit_old(log, log.last)
        assert lagging.records() == current.records()
        lagging.elect()
        assert_holds_what_the_release_held(lagging, "kv", log, old)
        query = KvQuery(range={"key": b"k", "prefix": True, "revision": 9}).SerializeToString()
        found = KvQueryResult.FromString(lagging.applier.query(query))
        assert [pair.value[:1] for pair in found.kvs] == [b"8", b"5", b"6", b"7"]


def test_membership_changes_have_the_effect_that_they_had(old_source, tmp_path):
    log = OldLog()
    log.add_learner(4, promote_when_caught_up=True)
    target = {"voters": [1, 3], "learners": [2, 5, 6], "awaiting_promotion": [5]}
    log.change_members("BeginMembershipChange", 5, 6, configuration=target, hold=True, successor=3)
    log.change_members("RollbackMembershipChange")
    log.change_members("AddNode", node_id=4)
    target = {"voters": [1, 4, 7], "learners": [3, 8], "awaiting_promotion": [8]}
    log.change_members("BeginMembershipChange", 7, 8, configuration=target)
    log.change_members("FinalizeMembershipChange")
    log.change_members("RemoveNode", node_id=3)
    positions = range(3, log.last + 1)
    members = [(str(at), 1, 2, at, at) for at in positions]
    old = write_members(old_source, tmp_path, "log", log, members)
    with closing(Upgraded(tmp_path / "3")) as replaying:
        for at in positions[1:]:
            replaying.commit_old(log, at)
            assert replaying.applier.digest == old["digests"][at]
            with closing(Upgraded(tmp_path / str(at))) as converted:
                assert replaying.records() == converted.records(), f"entry {at}"


def upgraded(old_source, tmp_path, machine, log, applied=None):
    applied = applied or log.last
    write_members(old_source, tmp_path, machine, log, [("1", 1, 2, applied, log.last)])
    return closing(Upgraded(tmp_path / "1"))


def test_idempotency_keys_answer_retries_and_expire_on_time(old_source, tmp_path):
    hour = 3600 * 1000
    log = OldLog()
    for name in ("expired", "old", "young"):
        log.wait(13 * hour if name != "young" else 10 * hour)
        log.kv(name, cas={"key": name.encode(), "absent": True, "put": b"1"})
    log.wait(2 * hour)
    with upgraded(old_source, tmp_path, "kv", log) as member:
        member.elect()

        def retry(name):
            return member.propose(kv.cas(name, "1", expect_absent=True), name)

        first = KvResult.FromString(retry("old").result)
        assert (first.succeeded, first.revision, kv.current(first).value) == (True, 2, b"1")
        assert not retry("expired").deduplicated
        member.wait(11 * hour)
        assert retry("old").deduplicated
        member.wait(2 * hour)
        assert not retry("old").deduplicated
        assert retry("young").deduplicated


def test_inherited_history_is_forgotten_when_new_history_fills_the_limit(old_source, tmp_path):
    log = OldLog()
    log.control(set_settings={"history_count": 10})
    for number in range(30):
        log.kv(put={"key": b"k", "value": b"%d" % number})
    with upgraded(old_source, tmp_path, "kv", log) as member:
        member.elect()
        history = member.applier.machine.history
        for _ in range(10):
            assert history.first == 21
            member.propose(kv.put("k", "new"))
            member.wait(1)
        assert (history.first, history.count) == (31, 10)
        assert all(key > b"\x00hc" + keys.pack_u64(30) for key in member.records()[3][0])


@pytest.mark.long
def test_an_empty_store_gets_the_first_revision_of_today(old_source, tmp_path):
    with upgraded(old_source, tmp_path, "kv", OldLog()) as member:
        member.elect()
        assert KvResult.FromString(member.propose(kv.put("k", "v")).result).revision == 2


def test_a_machine_that_fails_at_an_old_entry_stops_the_member(old_source, tmp_path):
    class Broken(Tally):
        def apply(self, context, command):
            raise KeyError(command)

    log = OldLog()
    log.propose(b"acknowledged")
    write_members(old_source, tmp_path, "tally", log, [("1", 1, 2, 2, 3)])
    with (
        closing(Upgraded(tmp_path / "1", Broken())) as member,
        pytest.raises(MachineError, match="entry 3"),
    ):
        member.commit_old(log, 3)
    with closing(Upgraded(tmp_path / "1")) as member:
        member.commit_old(log, 3)
        assert member.applier.machine.total == len(b"acknowledged")
        member.elect()
        with pytest.raises(ApplyError, match="not of that release"):
            member.commit([Entry(index=5, term=9, sync_log=True)])


def test_commands_on_an_empty_store_have_the_digest_of_the_release(old_source, tmp_path):
    log = OldLog()
    for key in ("", "repeated", "repeated"):
        log.kv(key, delete={"key": b"absent"})
    log.kv(delete={"key": b"absent", "prev_kv": True})
    log.kv(delete_range={"key": b"absent", "prefix": True})
    log.kv(cas={"key": b"absent", "absent": True})
    log.kv(cas={"key": b"absent", "present": True})
    old = write_members(old_source, tmp_path, "kv", log, [("1", 1, 2, 1, log.last)])
    with closing(Upgraded(tmp_path / "1")) as member:
        member.commit_old(log, log.last)
        assert member.applier.digest == old["digests"][log.last]
