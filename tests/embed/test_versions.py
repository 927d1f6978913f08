"""Upgrades and rollbacks of one's own classes and state machines."""

import asyncio
import json
import random
import runpy
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest

import raftd
from raftd.consensus.reads import Reads
from raftd.consensus.sync import Lag, Sync
from raftd.duties.command_checks import CommandChecks
from raftd.duties.member_code import MemberCode
from raftd.duties.versions import Versions
from raftd.objects.calling.retries import Retries
from raftd.objects.client import _ClientLink
from raftd.objects.format.calls import ObjectCall
from raftd.state_machine.applier import ApplyError
from raftwire import Client, admin
from tests.harness.ctl import run_ctl
from tests.repo.tree import ROOT


class Shop(raftd.Replicated):
    def __init__(self):
        self.balance = 0
        self.made_by = uuid.uuid4().hex

    @raftd.replicated
    def pay(self, amount):
        self.balance += amount
        return self.balance

    @raftd.replicated
    def price(self):
        return 10


class Shop2(Shop, version=2):
    name = "Shop"

    def __init__(self):
        super().__init__()
        self.balance = 1000
        self.notes = raftd.ReplicatedDict({"first": "note"})

    @raftd.replicated
    def pay(self, amount, note=""):
        if note:
            self.notes[note] = amount
        return super().pay(amount)

    @raftd.replicated
    def bonus(self):
        self.balance += 1

    @raftd.replicated(version=2)
    def price(self):
        return 12 if raftd.call_version() >= 2 else 10


def refused(call, *args, **kwargs):
    with pytest.raises(raftd.AdminError) as caught:
        call(*args, **kwargs)
    assert (caught.value.details.get("reason"), caught.value.outcome) == ("lacks", "not_applied")
    return caught.value


def works(call, *args, **kwargs):
    try:
        call(*args, **kwargs)
    except raftd.AdminError:
        return False
    return True


@pytest.mark.long
def test_a_rolling_upgrade_refuses_new_calls_until_every_member_has_them(start):
    cluster = start(Shop, 3)
    assert cluster[1].pay(5) == 5
    for id in (1, 2):
        cluster.restart(id, Shop2)
    cluster.sync()
    with raftd.ObjectClient(cluster.socket(2)) as client:
        remote = client.connect(Shop2())
        for shop in (cluster[1], remote):
            assert "node 3 lacks Shop2.bonus()" in str(refused(shop.bonus))
            assert refused(shop.pay, 1, note="x").details["members"] == "3"
            refused(shop.pay, 1, "x")
            refused(shop.notes.set, "a", 1)
            assert shop.price() == 10
        assert cluster[1].pay(1) == 6
        cluster.kill(3)
        refused(cluster[1].bonus)
        cluster.restart(3, Shop2)
        cluster.wait_for(lambda: works(remote.pay, 0, note="x") and works(cluster[1].bonus))
        assert cluster[1].price() == remote.price() == 12
    cluster.sync()
    states = [json.loads(cluster.node(id).query(b"")) for id in (1, 2, 3)]
    assert states[0] == states[1] == states[2]
    assert (states[0]["balance"], cluster[3].notes) == (7, {"first": "note", "x": 0})
    assert len({cluster[id].made_by for id in (1, 2, 3)}) == 1


@pytest.mark.long
def test_a_member_that_has_missed_an_upgrade_does_not_refuse_by_its_records(start):
    cluster = start(Shop, 3)
    with raftd.ObjectClient(cluster.socket(3)) as client:
        remote = client.connect(Shop2())
        assert remote.price() == 10
        cluster.sync()
        for id in (3, 2, 1):
            cluster.node(id).close()
        cluster.restart(3, Shop2)
        with pytest.raises(raftd.AdminError, match="no quorum") as caught:
            remote.bonus.options(timeout=1.0)()
        assert caught.value.retryable
        for id in (1, 2):
            cluster.restart(id, Shop2)
        cluster.wait_for(lambda: works(remote.bonus))


@pytest.mark.long
def test_a_client_leaves_a_member_that_is_cut_off_during_an_upgrade(start):
    cluster = start(Shop, 3)
    cluster.restart(3, Shop2)
    cluster.sync()
    with raftd.ObjectClient(cluster.socket(3), cluster.socket(1)) as client:
        remote = client.connect(Shop2())
        assert remote.price() == 10
        cluster.partition(3)
        cluster.wait_for(lambda: not cluster.node(3).leader)
        assert remote.price() == 10


def lead(cluster, id):
    run_ctl("-s", str(cluster.socket(1)), "transfer-leader", str(id))


def upgraded_except_node_2(start, release, leader=1):
    cluster = start(Shop, 3)
    for id in (3, 1):
        cluster.restart(id, release)
    cluster.sync()
    lead(cluster, leader)
    return cluster


@pytest.mark.sample(1)
@pytest.mark.parametrize("leader", [1, 3])
@pytest.mark.parametrize("way", ["node", "client"])
def test_a_member_that_takes_itself_for_current_does_not_lower_a_version(
    start, monkeypatch, leader, way
):
    cluster = upgraded_except_node_2(start, Shop2, leader)
    with raftd.ObjectClient(cluster.socket(3)) as client, ThreadPoolExecutor() as pool:
        shop = cluster[3] if way == "node" else client.connect(Shop2())
        assert shop.price() == 10
        checked, upgraded, check = threading.Event(), threading.Event(), CommandChecks._lacking

        def freeze(versions, *arguments, **options):
            lacking = check(versions, *arguments, **options)
            if versions._node.id == 3:
                checked.set()
                upgraded.wait(30)
            return lacking

        monkeypatch.setattr(CommandChecks, "_lacking", freeze)
        price = pool.submit(shop.price.options(idempotency_key="alone", timeout=60))
        assert checked.wait(30)
        cluster.restart(2, Shop2)
        cluster.wait_for(lambda: cluster[1].price() == 12)
        upgraded.set()
        assert price.result() == 12


@pytest.mark.long
def test_the_connection_of_a_former_process_does_not_lower_a_version(start, monkeypatch):
    cluster = upgraded_except_node_2(start, Shop2)
    versions = versions_of(cluster[3])
    cluster.wait_for(lambda: versions.code.of(2).features)
    ignore_connections(monkeypatch, versions)
    cluster.restart(2, Shop2)
    cluster.wait_for(lambda: cluster[1].price() == 12)
    with pytest.raises(raftd.AdminError) as caught:
        cluster[3].price.options(timeout=0.5)()
    assert caught.value.retryable
    monkeypatch.undo()
    cluster.stop(2)
    assert cluster[3].price() == 12


def versions_of(shop):
    return shop._raftd.state.link.access.running().versions


def ignore_connections(monkeypatch, versions):
    for method in ("lost", "connected"):
        monkeypatch.setattr(versions, method, lambda *_: None)


def test_the_connection_of_a_rolled_back_process_does_not_lower_a_version(start, monkeypatch):
    cluster = start(Shop2, 3)
    lead(cluster, 1)
    cluster.sync()
    versions = versions_of(cluster[3])
    with monkeypatch.context() as patch:  # The announcement arrives before its record.
        patch.setattr(MemberCode, "unrecorded", lambda *_: ())
        cluster.restart(2, Shop)
        cluster.wait_for(
            lambda: (found := versions.code.of(2).features) and "bonus" not in str(found)
        )
    ignore_connections(monkeypatch, versions)
    # Its initial values are random; those of most programs are as before the rollback.
    recorded = versions._applier.catalog.features[2]
    monkeypatch.setattr(MemberCode, "_own_features", lambda _: recorded)
    cluster.restart(2, Shop2)
    cluster.wait_for(lambda: cluster[1].price() == 12)
    with pytest.raises(raftd.AdminError) as caught:
        cluster[3].price.options(timeout=0.5)()
    assert caught.value.retryable


def test_a_follower_that_has_missed_a_rollback_does_not_stop_that_member(start, monkeypatch):
    cluster = start(Shop2, 3)
    lead(cluster, 1)
    cluster.sync()
    cluster.wait_for(lambda: versions_of(cluster[3]).code.of(2).features)
    ignore_connections(monkeypatch, versions_of(cluster[3]))
    cluster.restart(2, Shop)
    cluster.sync()
    assert cluster[3].price() == 10
    refused(cluster[3].bonus)
    assert cluster[2].pay(1) == 1001


class Shop3(Shop2, version=3):
    name = "Shop"

    @raftd.replicated(version=2)
    def price(self, coupon=None):
        return super().price()


@pytest.mark.long
def test_a_refusal_is_final_if_record_and_announcement_differ_in_something_else(start, monkeypatch):
    cluster = upgraded_except_node_2(start, Shop3)
    cluster.wait_for(lambda: versions_of(cluster[3]).code.of(2).features)
    ignore_connections(monkeypatch, versions_of(cluster[3]))
    cluster.restart(2, Shop2)
    cluster.wait_for(lambda: cluster[1].price() == 12)
    refused(cluster[3].price, "coupon")


@pytest.mark.sample(1)
@pytest.mark.parametrize("obstacle", ["argument", "argument at the leader", "cluster version"])
def test_a_call_keeps_a_version_that_all_members_have(start, monkeypatch, obstacle):
    if obstacle == "cluster version":
        cluster = start(size=2, objects={"shop": Shop3}, max_cluster_version=2)
    else:
        cluster = start(size=2, objects={"shop": Shop2})
        cluster.restart(2, objects={"shop": Shop3})
    cluster.sync()
    shop, tried, command = cluster.object(2, "shop"), set(), Retries.command
    if obstacle == "argument at the leader":
        lead(cluster, 1)
        monkeypatch.setattr(versions_of(shop).code, "features", dict)

    def note(retries, cluster_version):
        tried.add(retries.version)
        return command(retries, cluster_version)

    monkeypatch.setattr(Retries, "command", note)
    with pytest.raises(raftd.AdminError) as caught:
        shop.price(uuid.uuid4())
    # An attempt in version 1 would run if the upgrade ended just before it.
    assert (caught.value.code, tried) == ("UNSUPPORTED", {2})
    if obstacle != "cluster version":
        cluster.wait_for(lambda: 1 in versions_of(cluster.object(1, "shop")).checks.lacking_code())


def test_a_timeout_too_short_to_confirm_a_refusal_does_not_deny_the_leader(start, monkeypatch):
    cluster = start(Shop, 1, max_cluster_version=1)
    monkeypatch.setattr(Reads, "turn", lambda _: None)
    with (
        Client(cluster.socket(1), retries=False) as client,
        pytest.raises(raftd.AdminError) as caught,
    ):
        client.call(admin.propose(b"", "", timeout=0.001).for_machine("kv"))
    assert caught.value.code == "TIMEOUT"


class Shelves(raftd.Replicated):
    @raftd.replicated
    def build(self):
        self.top = raftd.ReplicatedSet()


def test_a_client_leaves_a_member_that_has_missed_a_new_collection(start):
    cluster = start(Shelves, 3)
    cluster.partition(3)
    cluster.wait_for(lambda: not cluster.node(3).leader)
    cluster[1].build()
    command = ObjectCall(raftd.ReplicatedSet.add._raftd_spec, "top", ["tea"], {}).command()
    with Client(cluster.socket(3), cluster.socket(1)) as client:
        client.call(admin.propose(command, "once"))
    assert "tea" in cluster[1].top


def test_a_leader_catches_up_before_it_refuses_a_forwarded_call(start, monkeypatch):
    cluster = start(size=3, objects={"shelves": Shelves})
    lead(cluster, 1)
    cluster.sync()
    leader = cluster.object(1, "shelves")._raftd.state.link.access.running().consensus
    checked, lacking = threading.Event(), CommandChecks._lacking

    def note(versions, *arguments, **options):
        if found := lacking(versions, *arguments, **options):
            checked.set()
        return found

    monkeypatch.setattr(CommandChecks, "_lacking", note)
    # The followers commit and apply the entry while the leader waits for its disk.
    monkeypatch.setattr("raftd.consensus.loop.INLINE_SECONDS_MAX", 0)
    monkeypatch.setattr(leader._flusher, "_sync", lambda: checked.wait(30))
    cluster.object(2, "shelves").build()
    cluster.object(2, "shelves").top.add.options(idempotency_key="alone")("tea")
    assert checked.is_set()


def test_a_version_is_lowered_if_only_the_leader_refuses_it(start, monkeypatch):
    cluster = start(size=2, objects={"shop": Shop})
    cluster.restart(2, objects={"shop": Shop2})
    cluster.sync()
    lead(cluster, 1)
    follower = versions_of(cluster.object(2, "shop"))
    monkeypatch.setattr(follower.code, "features", dict)  # It hears of an upgrade first.
    assert cluster.object(2, "shop").price() == 10


def test_refusals_that_wait_for_a_read_are_limited_in_bytes(start, monkeypatch):
    cluster = start(Shop, 1, max_entry_bytes=2**20, max_pending_bytes=2**20)
    command = ObjectCall(Shop2.pay._raftd_spec, "", [1, "x" * 600_000], {}).command()
    with Client(cluster.socket(1), retries=False) as client, ThreadPoolExecutor() as pool:
        for _ in range(2):  # An answer frees its bytes.
            with monkeypatch.context() as patch:
                patch.setattr(Reads, "turn", lambda _: None)
                patch.setattr(Reads, "expire", lambda *_: None)
                calls = as_completed(pool.submit(client.propose, command) for _ in range(2))
                assert next(calls).exception().details.get("limit") == "max_pending_bytes"
            cluster.sync()
            refused(next(calls).result)


@pytest.mark.sample(2)
@pytest.mark.parametrize(("before", "after"), [(Shop, Shop), (Shop, Shop2), (Shop2, Shop)])
def test_a_call_with_an_unknown_outcome_finds_its_version(start, monkeypatch, before, after):
    cluster, send, lost = start(before, 1), _ClientLink.send, []

    def lose_answers(link, retries, command):
        try:
            yield from send(link, retries, command)
        except raftd.AdminError as error:
            if lost:
                raise
            lost.append(error)
            raise raftd.AdminError("TIMEOUT_UNKNOWN", "the refusal was lost") from None
        raise raftd.AdminError("TIMEOUT_UNKNOWN", "the result was lost", retryable=False)

    with raftd.ObjectClient(cluster.socket(1)) as client:
        shop = client.connect(Shop2())
        with monkeypatch.context() as patch:
            patch.setattr(_ClientLink, "send", lose_answers)
            with pytest.raises(raftd.AdminError, match="result was lost") as caught:
                shop.price()
        key = caught.value.details["idempotency_key"]
        repeat = shop.price.options(idempotency_key=key)
        cluster.restart(1, after)
        if before is Shop2:
            with pytest.raises(raftd.AdminError, match="lacks") as caught:
                repeat()
            assert caught.value.outcome == "unknown"
            cluster.restart(1, Shop2)
        assert repeat() == (10 if before is Shop else 12)


@pytest.mark.long
def test_a_lagging_member_refuses_only_by_the_announcements_of_the_others(start, monkeypatch):
    cluster = start(Shop, 2)
    cluster.restart(2, Shop2)
    cluster.sync()
    lead(cluster, 1)
    monkeypatch.setattr(Sync, "own_lag", lambda _: Lag("waits for a snapshot", True))
    assert cluster[2].price() == 10
    monkeypatch.setattr(Versions, "consider", lambda _: None)
    monkeypatch.setattr(Versions, "current", 1)  # As before its first snapshot.
    with (
        Client(cluster.socket(2), retries=False) as client,
        pytest.raises(raftd.AdminError) as caught,
    ):
        client.kv.put("a", "b")
    assert caught.value.code in ("NO_LEADER", "NO_QUORUM")


def test_a_removed_member_says_so_instead_of_waiting_for_news_of_the_others(start):
    cluster = start(Shop, 2)
    cluster.restart(2, Shop2)
    cluster.sync()
    run_ctl("-s", str(cluster.socket(1)), "member", "remove", "2", "--yes")
    cluster.wait_for(lambda: cluster.node(2).client.status().role == "removed")
    cluster.stop(1)
    cluster.wait_for(lambda: not cluster.node(2).leader)
    with pytest.raises(raftd.AdminError, match="not a member"):
        cluster[2].price()


def test_a_client_leaves_a_removed_member_if_it_knows_another(start):
    cluster = start(Shop, 3)
    for id in (3, 2):
        run_ctl("-s", str(cluster.socket(1)), "member", "remove", str(id), "--yes")
        cluster.wait_for(lambda id=id: cluster.node(id).client.status().role == "removed")
    with raftd.ObjectClient(*map(cluster.socket, (3, 2, 1))) as client:
        assert client.connect(Shop()).pay(1) == 1
    with (
        raftd.ObjectClient(*map(cluster.socket, (3, 2))) as client,
        pytest.raises(raftd.AdminError, match="not a member") as caught,
    ):
        client.connect(Shop()).pay(1)
    assert not caught.value.retryable  # A watch would wait for ever.


def test_a_member_that_may_have_missed_the_cluster_version_does_not_refuse_by_its_own(start):
    cluster = start(raftd.ReplicatedDict, 2, max_cluster_version=2)
    cluster.restart(2, max_cluster_version=3)
    cluster.sync()
    with pytest.raises(raftd.AdminError, match="node 1 has max-cluster-version 2"):
        cluster[2].set("a", uuid.uuid4())
    cluster.stop(1)
    cluster.wait_for(lambda: not cluster.node(2).leader)
    with pytest.raises(raftd.AdminError) as caught:
        cluster[2].set.options(timeout=0.1)("a", uuid.uuid4())
    assert caught.value.retryable


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("call", "words"),
    [
        (lambda shop: shop.bonus(), r"Shop\.bonus\(\)"),
        (lambda shop: shop.pay(1, note="x"), r"Shop\.pay\(1 argument, note=\)"),
        (lambda shop: (shop.price(), shop.pay(1)), r"Shop\.price\(\) in version 2"),
    ],
)
def test_code_that_cannot_apply_a_call_stops_and_loses_nothing(start, call, words):
    cluster = start(Shop2)
    for _ in range(20):
        call(cluster[1])
    cluster.kill(1)
    cluster.restart(1, Shop)
    with pytest.raises(ApplyError, match=f"{words}.* needs version 2 of the class"):
        cluster.sync()
    with pytest.raises(ApplyError):
        cluster[1].pay(1)
    cluster.restart(1, Shop2)
    cluster.sync()
    assert cluster[1].balance == 1020


def test_older_code_keeps_the_attributes_that_it_does_not_know(start):
    cluster = start(Shop2)
    cluster[1].pay(1, note="a")
    cluster.restart(1, Shop)
    assert cluster[1].pay(1) == 1002
    cluster.restart(1, Shop2)
    assert cluster[1].notes.copy.blocking() == {"first": "note", "a": 1}


def test_a_module_that_one_member_lacks_stops_that_member_only(start):
    class Importing(raftd.Replicated):
        _missing = False

        @raftd.replicated
        def work(self):
            if self._missing:
                raise ModuleNotFoundError("No module named 'numpy'")
            self.done = True

    cluster = start(Importing, 3)
    cluster[3]._missing = True
    cluster[1].work()
    assert "numpy" in str(cluster.wait_for(lambda: cluster.node(3).failure))
    cluster.restart(3)
    cluster.sync()
    assert cluster[3].done


def test_no_command_of_a_client_stops_a_member(start):
    cluster = start(Shop)
    cluster[1].pay(1)
    for command in (
        b"",
        b"\xff",
        b"[" * 100_000,
        b'["gone", [' + b"[" * 3000 + b"]" * 3000 + b"], {}, []]",
        b'["gone", [], {}, []]',
        b'["pay", [], {}, []]',
        b'["pay", [1], {}, [1]]',
        b'["pay", [1], {}, [], {"version": 9}]',
        b'["pay", [{"$raftd": ["os", []]}], {}, [], {"tagged": true}]',
        b'["__init__", [], {}, []]',
        b'["balance.pay", [1], {}, []]',
        b'["pay", [{"$raftd": ["class", ["os.system", {}]]}], {}, [], {"tagged": true}]',
        b'["pay", [{"$raftd": ["Decimal", "x"]}], {}, [], {"tagged": true}]',
        b'["pay", [{"$raftd": ["time", ["01:00", {"zone": "No/No"}]]}], {}, [], {"tagged": true}]',
        b'["@initialize", [], {"shapes": [["a.b", "@dict", "1"]]}, []]',
        b'["@initialize", [["x", "@object os", null]], {}, []]',
        b'["@initialize", [["x", "@dict", "[]"]], {}, []]',
        b'["@initialize", [["_raftd", "1", null]], {}, []]',
        b'["@initialize", [7], {}, []]',
    ):
        with pytest.raises(raftd.AdminError):
            cluster.node(1).propose(command)
    assert b"AttributeError" in cluster.node(1).propose(b'["balance.add", [], {}, []]')
    cluster.restart(1)
    assert cluster[1].pay(1) == 2


Register2 = runpy.run_path(str(ROOT / "man/examples/register.py"))["Register"]


class Register(Register2):
    verbs = ("set",)


def test_a_state_machine_has_the_same_means(start):
    cluster = start("log", 2, objects={"register": Register2})
    cluster.node(1).propose(b"double a", state_machine="register")
    cluster.sync()
    cluster.kill(2)
    cluster.restart(2, objects={"register": Register})
    assert "needs a version" in str(cluster.wait_for(lambda: cluster.node(2).failure))
    cluster.restart(2, objects={"register": Register2})
    cluster.sync()
    cluster.restart(2, objects={"register": Register})
    assert cluster.node(2).query(b"", state_machine="register") == b"aa"
    error = refused(cluster.node(2).propose, b"double b", state_machine="register")
    assert "node 2 lacks the command double" in str(error)


def test_a_signal_in_a_method_stops_the_node_and_loses_nothing(start):
    signals = [SystemExit(15)]

    class Interrupted(Shop):
        name = "Shop"

        @raftd.replicated
        def pay(self, amount):
            if signals:
                raise signals.pop()

    cluster = start(Interrupted)
    with pytest.raises(raftd.AdminError) as caught:
        cluster[1].pay(3)
    assert caught.value.outcome == "unknown"
    assert "has raised SystemExit" in str(cluster.node(1).failure)
    cluster.restart(1, Shop)
    assert cluster[1].pay.options(idempotency_key=caught.value.details["idempotency_key"])(3) == 3


def test_a_call_converts_a_plain_attribute_to_a_collection(start):
    class Plain(raftd.Replicated):
        name = "Stock"

        def __init__(self):
            self.stock = {}

        @raftd.replicated
        def put(self, name):
            self.stock[name] = 1

    class Converted(Plain):
        name = "Stock"

        def __init__(self):
            self.stock = raftd.ReplicatedDict()

        @raftd.replicated
        def convert(self):
            if isinstance(self.stock, dict):
                self.stock = raftd.ReplicatedDict(self.stock)

    cluster = start(Plain)
    cluster[1].put("tea")
    cluster.restart(1, Converted)
    cluster[1].convert()
    cluster[1].convert()
    cluster[1].stock.set("rice", 2)
    cluster.restart(1)
    cluster.sync()
    assert cluster[1].stock.copy() == {"tea": 1, "rice": 2}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_no_order_of_upgrades_crashes_and_rollbacks_loses_a_call(start, seed):
    chance = random.Random(seed)
    cluster = start(Shop, 3, call_timeout=2, compact_entries=20, compact_trailing=5)
    acknowledged, unknown = [], []

    async def pay(shop, note):
        arguments = (1, note) if chance.random() < 0.5 else (1,)
        try:
            acknowledged.append(await shop.pay.aio(*arguments))
        except raftd.AdminError as error:
            if error.outcome == "unknown":
                unknown.append((error.details["idempotency_key"], arguments))
        except TypeError, ApplyError:
            pass  # This member's code lacks the argument, or the member has stopped.

    async def change_a_member_during_calls(step):
        calls = [pay(cluster[id], f"{step}.{n}") for id in cluster.running for n in range(8)]
        calls = asyncio.gather(*calls)
        await asyncio.sleep(chance.random() / 100)
        id = chance.choice((1, 2, 3))
        await asyncio.to_thread(chance.choice((cluster.kill, cluster.stop)), id)
        await asyncio.to_thread(cluster.restart, id, chance.choice((Shop, Shop2, Shop2, Shop2)))
        await calls

    for step in range(25):
        asyncio.run(change_a_member_during_calls(step))
    for id in (1, 2, 3):
        cluster.restart(id, Shop2)
    cluster.sync()
    cluster.wait_for(lambda: works(cluster[1].pay, 0, "ready"))
    for key, arguments in unknown:
        acknowledged.append(cluster[1].pay.options(idempotency_key=key, timeout=60)(*arguments))
    cluster.sync()
    assert sorted(acknowledged) == list(range(1, cluster[1].balance + 1))
    assert len({cluster.node(id).query(b"") for id in (1, 2, 3)}) == 1
    assert acknowledged
