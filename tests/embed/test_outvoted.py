"""An embedded node whose objects differ from the majority's serves nothing until it is repaired."""

import asyncio
import logging
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftd
from raftd.member import Member
from raftd.objects.apply.machine import ObjectMachine
from raftd.objects.apply.queries import Queries
from raftwire import Client, Code
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, wait_for


class Shop(raftd.Replicated):
    _skew = 0  # A mistake: a method depends on it, and it is not equal on all members.

    def __init__(self):
        self.balance = 0
        self.sales = raftd.ReplicatedCounter()
        self.prices = raftd.ReplicatedDict()

    @raftd.replicated
    def sell(self, name, price):
        self.balance += price + self._skew
        self.prices[name] = price + self._skew
        return self.sales.add()

    @raftd.readonly
    def total(self):
        return self.balance

    @raftd.readonly
    def report(self):
        return str(self.balance) * 2_000_000


def is_outvoted(cluster, node_id):
    with Client(cluster.socket(node_id), timeout=DEADLINE) as client:
        return any(reason.cause == "outvoted" for reason in client.status().health.reasons)


def outvote(cluster, node_id):
    cluster.sync()
    cluster.object(node_id, "shop")._skew = 800
    cluster.object(node_id % 3 + 1, "shop").sell("tea", 100)
    cluster.wait_for(lambda: is_outvoted(cluster, node_id))
    cluster.object(node_id, "shop")._skew = 0


def check_refused(*calls):
    for call in calls:
        with pytest.raises(raftd.AdminError) as refused:
            call()
        assert refused.value.code == Code.OUTVOTED


def test_it_refuses_calls_ends_its_term_and_serves_after_a_repair(start):
    cluster = start(size=3, objects={"shop": Shop})
    wrong = cluster.leader()
    node, shop = cluster.node(wrong), cluster.object(wrong, "shop")
    term = next(node.leadership())
    outvote(cluster, wrong)
    check_refused(
        shop.total.blocking,
        lambda: shop.sell("cake", 1),
        lambda: node.kv.get("key"),
        lambda: node.propose(b"x"),
        lambda: node.query(b"", linearizable=False),
        node.read_barrier,
        lambda: next(raftd.Watch(shop, since=0)),
    )
    cluster.wait_for(lambda: not node.is_leader and term.ended.is_set())
    sockets = [cluster.socket(wrong), cluster.socket(wrong % 3 + 1)]
    with raftd.ObjectClient(*sockets) as client:
        assert client.connect(Shop(), "shop").balance == 100
    with raftd.ObjectClient(*sockets) as client:
        assert client.connect(Shop(), "shop").sell("jam", 5) == 2
    with ThreadPoolExecutor(1) as pool:
        ready = pool.submit(node.ready, timeout=4 * DEADLINE)
        assert raftctl("-s", cluster.socket(wrong), "repair", "--yes")["node"] == wrong
        ready.result()
    assert (shop.balance, shop.prices.copy()) == (105, {"tea": 100, "jam": 5})
    assert shop.sell("cake", 1) == 3
    raftctl("-s", cluster.socket(wrong), "verify")


@pytest.mark.long
def test_it_starts_outvoted_and_its_program_can_repair_it(start):
    cluster = start(size=3, objects={"shop": Shop})
    outvote(cluster, 3)
    cluster.stop(3)
    cluster.restart(3)
    node, shop = cluster.node(3), cluster.object(3, "shop")
    check_refused(shop.total.blocking, lambda: shop.sell("cake", 1))
    with pytest.raises(TimeoutError, match="node 3 is outvoted"):
        node.ready(timeout=0.2)
    cluster.leader()
    with Client(cluster.socket(3), timeout=DEADLINE) as client:
        assert client.status().python.split()[1] == sys.version.split()[0]
        client.repair()
    assert shop.sell("cake", 1) == 2
    assert shop.balance == 101


def test_its_program_cannot_read_attributes_or_items_either(start):
    cluster = start(size=3, objects={"shop": Shop})
    shop = cluster.object(3, "shop")
    sales, prices = shop.sales, shop.prices
    reads = (
        *(lambda: shop.balance, shop.total, lambda: sales.value, lambda: int(sales), sales.get),
        *(lambda: prices["tea"], lambda: len(prices), lambda: "tea" in prices, prices.copy),
        *(lambda: list(prices), lambda: prices.items, lambda: shop.prices.get("tea")),
    )
    outvote(cluster, 3)
    check_refused(*reads)
    assert repr(sales) == "<ReplicatedCounter, not available>"
    cluster.object(1, "shop").sell("jam", 5)
    cluster.stop(3)
    check_refused(*reads)
    cluster.restart(3)
    shop = cluster.object(3, "shop")
    check_refused(lambda: shop.balance)
    cluster.leader()
    raftctl("-s", cluster.socket(3), "repair", "--yes")
    assert (shop.balance, int(shop.sales), shop.prices["tea"]) == (105, 2, 100)


@pytest.mark.long
def test_its_object_stays_withheld_until_the_next_node_starts(start, tmp_path):
    cluster = start(size=3, objects={"shop": Shop})
    shop = cluster.object(3, "shop")
    outvote(cluster, 3)
    cluster.stop(3)
    node = raftd.BlockingNode(3, {3: cluster.peers[3]}, data_dir=tmp_path, objects={"shop": shop})
    check_refused(lambda: shop.balance, shop.total)
    with node:
        assert shop.total.blocking() == 0
    assert shop.balance == 0


def test_a_watch_gets_no_change_of_the_former_state(start):
    cluster = start(size=3, objects={"shop": Shop})
    cluster.sync()
    shop = cluster.object(3, "shop")
    watch = raftd.Watch(shop)
    outvote(cluster, 3)
    cluster.node(3).client.repair()
    with pytest.raises(raftd.ChangesLost):
        next(watch)
    shop.sell("jam", 5)
    assert next(watch).value == 105


def outvote_after_fetching(cluster):
    """Return the object of node 3, and two watches that have fetched its wrong changes."""
    cluster.sync()
    shop = cluster.object(3, "shop")
    busy, asleep = raftd.Watch(shop), raftd.Watch(shop)
    cluster.stop(2)
    cluster.leader()
    shop._skew = 800
    shop.sell("tea", 100)
    shop._skew = 0
    assert next(busy).value == next(asleep).value == 900
    cluster.restart(2)
    cluster.wait_for(lambda: is_outvoted(cluster, 3))
    return shop, busy, asleep


def test_a_watch_that_has_fetched_wrong_changes_reports_the_verdict_and_the_repair(start):
    cluster = start(size=3, objects={"shop": Shop})
    shop, busy, asleep = outvote_after_fetching(cluster)
    check_refused(lambda: next(busy))
    cluster.node(3).client.repair()
    for watch in (busy, asleep):
        with pytest.raises(raftd.ChangesLost):
            next(watch)
    shop.sell("jam", 5)
    assert next(busy).value == next(asleep).value == 105


def test_a_watch_reports_the_repair_after_a_restart_too(start):
    cluster = start(size=3, objects={"shop": Shop})
    shop, first, second = outvote_after_fetching(cluster)
    node = cluster.node(3)
    node.client.repair()
    node.close()
    assert not list(first)
    node.start()
    with pytest.raises(raftd.ChangesLost):
        next(first)
    cluster.restart(3, objects={"shop": lambda: shop})
    cluster.sync()
    with pytest.raises(raftd.ChangesLost):
        next(second)
    shop.sell("jam", 5)
    assert next(first).value == next(second).value == 105


def test_a_watch_ends_when_its_outvoted_node_is_closed(start):
    cluster = start(size=3, objects={"shop": Shop})
    _, watch, _ = outvote_after_fetching(cluster)
    cluster.stop(3)
    assert not list(watch)


def repair_after_start(node):
    witnesses = node._node._running().witnesses
    wait_for("the majority's reports", lambda: node.wait_for(lambda _: [witnesses.majority()])[0])
    node.client.repair()


def read_in_child(read):
    """Return the result of a read in a forked child as text, or the code of its error."""
    reader, writer = os.pipe()
    if not (child := os.fork()):
        try:
            os.write(writer, str(read()).encode())
        except raftd.AdminError as error:
            os.write(writer, error.code.encode())
        finally:
            os._exit(0)
    os.close(writer)
    os.waitpid(child, 0)
    with open(reader) as stream:
        return stream.read()


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_forked_child_has_the_present_verdict(start):
    cluster = start(size=3, objects={"shop": Shop})
    shop, watch, _ = outvote_after_fetching(cluster)
    assert read_in_child(lambda: shop.balance) == Code.OUTVOTED
    assert read_in_child(lambda: next(watch)) == Code.OUTVOTED
    node = cluster.node(3)
    node.close()
    node.start()
    repair_after_start(node)
    assert read_in_child(lambda: shop.balance) == "100"


def test_a_verdict_during_the_close_withholds_the_object(start, monkeypatch):
    cluster = start(size=3, objects={"shop": Shop})
    shop, closing = cluster.object(3, "shop"), threading.Event()
    cluster.stop(2)
    cluster.leader()
    shop._skew = 800
    shop.sell("tea", 100)

    async def wind_down(member, _):
        closing.set()
        node = member.consensus
        assert await node.until(lambda: node.cluster.outvoted_at, node.loop.time() + DEADLINE)

    monkeypatch.setattr(Member, "wind_down", wind_down)
    with ThreadPoolExecutor(1) as pool:
        stopped = pool.submit(cluster.stop, 3)
        assert closing.wait(DEADLINE)
        cluster.restart(2)
        stopped.result()
    check_refused(lambda: shop.balance, shop.total)


def test_a_new_object_is_withheld_as_soon_as_a_start_loads_it(start, monkeypatch):
    cluster = start(size=3, objects={"shop": Shop})
    outvote(cluster, 3)
    shop = Shop()

    def wire(*_, **__):
        check_refused(lambda: shop.balance, shop.total)
        raise OSError("the start fails")

    monkeypatch.setattr(Member, "wire", wire)
    with pytest.raises(OSError, match="the start fails"):
        cluster.restart(3, objects={"shop": lambda: shop})
    check_refused(lambda: shop.balance, shop.total)


class HookedShop(Shop):
    def open(self, reader):
        super().open(reader)
        assert self.balance >= 0

    def apply(self, context, command):
        assert self.balance >= 0
        return super().apply(context, command)


def test_hooks_still_read_the_object_to_load_it_and_to_apply_the_log(start):
    cluster = start(size=3, objects={"shop": HookedShop})
    outvote(cluster, 3)
    cluster.restart(3)
    shop = cluster.object(3, "shop")
    cluster.object(1, "shop").sell("jam", 5)
    cluster.wait_for(lambda: vars(shop)["balance"] == 905)
    check_refused(lambda: shop.balance, lambda: cluster.node(3).wait_for(lambda _: shop.balance))
    repair_after_start(cluster.node(3))
    assert shop.total.blocking() == 105


class SignalledShop(HookedShop):
    def apply(self, context, command):
        if threading.current_thread() is threading.main_thread():
            signal.raise_signal(signal.SIGUSR1)
            signal.raise_signal(signal.SIGUSR2)
        return super().apply(context, command)


def test_a_signal_costs_it_no_write_and_a_handler_of_the_loop_is_refused(start):
    cluster = start(size=3, objects={"shop": SignalledShop})
    shop = SignalledShop()

    async def apply_a_call(folder):
        refused = asyncio.Event()

        def read():
            check_refused(lambda: shop.balance)
            refused.set()

        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, read)
        async with raftd.Node(3, cluster.peers, data_dir=folder, objects={"shop": shop}) as node:
            await node.wait_for(lambda: vars(shop)["balance"] == 905, timeout=DEADLINE)
            await asyncio.wait_for(refused.wait(), DEADLINE)

    outvote(cluster, 3)
    folder = cluster.node(3)._node._config.data_dir
    cluster.stop(3)
    cluster.object(1, "shop").sell("jam", 5)
    former = signal.signal(signal.SIGUSR1, lambda *_: shop.balance)
    try:
        asyncio.run(apply_a_call(folder))
    finally:
        signal.signal(signal.SIGUSR1, former)


class Till(raftd.StateMachine):
    name = "till"

    def __init__(self, shop):
        self.shop = shop

    def features(self):
        return list(self.shop.prices)

    def apply(self, context, command):
        return b""

    def query(self, reader, request):
        return b"%d" % self.shop.balance


class IntrospectiveTill(Till):
    seen = None

    def apply(self, context, command):
        arguments = locals()
        del arguments["self"]
        self.seen = self.balance_for(sys._getframe()), sorted(arguments)
        return b""

    def balance_for(self, frame):
        return self.shop.balance


class LoggerOfThisModule(logging.Logger):
    pass


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", [logging.Logger, LoggerOfThisModule])
def test_a_read_leaves_the_variables_of_a_hook_alone(start, monkeypatch, kind):
    monkeypatch.setattr(logging.getLogger("raftd"), "__class__", kind)
    cluster = start(size=3, objects={"shop": Shop})
    till = IntrospectiveTill(cluster.object(3, "shop"))
    other = start(lambda: till).node(1)
    outvote(cluster, 3)
    other.propose(b"x")
    assert till.seen == (900, ["command", "context"])


def test_it_starts_although_a_machine_reads_the_object_for_its_features(start):
    cluster = start(size=3, objects={"shop": Shop})
    outvote(cluster, 3)
    shop = Shop()
    cluster.restart(3, objects={"shop": lambda: shop, "till": lambda: Till(shop)})
    check_refused(lambda: shop.balance)
    repair_after_start(cluster.node(3))
    assert shop.balance == 100


def test_another_node_of_the_process_answers_no_query_from_the_object(start):
    cluster = start(size=3, objects={"shop": Shop})
    other = start(lambda: Till(cluster.object(3, "shop"))).node(1)
    outvote(cluster, 3)
    for query in (other.query, other.client.query):
        with pytest.raises(raftd.AdminError, match="node 3 is outvoted"):
            query(b"")
    cluster.node(3).client.repair()
    assert other.query(b"") == b"100"


def test_it_logs_and_is_repaired_although_the_logging_reads_the_object(start, monkeypatch, caplog):
    cluster = start(size=3, objects={"shop": Shop})
    shop, make_record = cluster.object(3, "shop"), logging.getLogRecordFactory()

    def with_balance(name, *args, **kwargs):
        record = make_record(name, *args, **kwargs)
        if name != "asyncio":
            record.balance = shop.balance
        return record

    monkeypatch.setattr(logging, "_logRecordFactory", with_balance)
    monkeypatch.setattr(caplog.handler, "filters", [lambda _: shop.balance >= 0])
    outvote(cluster, 3)
    check_refused(lambda: logging.getLogger("program").error("a line"))
    cluster.node(3).client.repair()
    cluster.wait_for(lambda: "state saved" in caplog.text)


@pytest.mark.sample(1)
@pytest.mark.parametrize("method", ["error", "handle"])
def test_a_subclass_of_its_logger_reads_the_object(start, monkeypatch, tmp_path, method):
    cluster = start(size=3, objects={"shop": Shop})
    shop, logger = cluster.object(3, "shop"), logging.getLogger("raftd")

    def with_balance(self, *args, **kwargs):
        assert shop.balance >= 0
        getattr(logging.Logger, method)(self, *args, **kwargs)

    path, kind = tmp_path / "log", type("ShopLogger", (logging.Logger,), {method: with_balance})
    with path.open("w") as stream, monkeypatch.context() as patch:
        patch.setattr(logger, "handlers", [logging.StreamHandler(stream)])
        patch.setattr(logger, "__class__", kind)
        outvote(cluster, 3)
        cluster.node(3).wait_for(lambda _: not logger.error("after the verdict"))
        cluster.wait_for(lambda: "after the verdict" in path.read_text())
        check_refused(lambda: shop.balance)


def test_another_node_takes_a_write_whose_audit_hook_reads_the_object(start):
    class AuditedTill(Till):
        def recorded(self, command):
            return "sale" if self.shop.balance else ""

    cluster = start(size=3, objects={"shop": Shop})
    other = start(lambda: AuditedTill(cluster.object(3, "shop"))).node(1)
    outvote(cluster, 3)
    assert other.client.propose(b"x").index


def test_a_node_that_fails_to_load_the_new_state_is_not_repaired(start, monkeypatch):
    cluster = start(size=3, objects={"shop": Shop})
    node, shop = cluster.node(3), cluster.object(3, "shop")
    outvote(cluster, 3)
    member = node._node._running()
    with monkeypatch.context() as patch:
        patch.setattr(ObjectMachine, "open", lambda *_: 1 / 0)
        patch.setattr(member.peers, "close", lambda: None)  # Reports arrive before it hangs up.
        with pytest.raises(raftd.AdminError, match="stopped during its repair"):
            node.client.repair()
    member.loop.call_soon_threadsafe(member.witnesses.send_reports)
    cluster.wait_for(lambda: member.witnesses.confirmed)
    cluster.stop(3)
    check_refused(lambda: shop.balance)
    cluster.restart(3)
    cluster.sync()
    assert cluster.object(3, "shop").balance == 100


def test_a_long_answer_of_the_former_state_is_not_continued(start, monkeypatch):
    cluster = start(size=3, objects={"shop": Shop})
    node, asked, answer = cluster.node(3), [], Queries.answer
    monkeypatch.setattr(Queries, "answer", lambda *both: asked.append(both[1]) or answer(*both))
    with raftd.ObjectClient(cluster.socket(3)) as client:
        client.connect(Shop(), "shop").report()
    rest, _, _ = node.query(asked[-2], state_machine="shop").partition(b"\n")
    outvote(cluster, 3)
    node.client.repair()
    with pytest.raises(raftd.AdminError, match="ask again"):
        node.query(rest, state_machine="shop")
