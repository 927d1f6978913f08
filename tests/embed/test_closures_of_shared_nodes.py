"""A closure of ``__init__`` leads to the proxy of a `SharedNode`, and must act as with any node."""

from functools import cached_property, partial

import raftd
from raftctl.ports import free_port

STATEMENTS = [
    "seen = self.count",
    "self.count += 5",
    "self.names.append(self.count)",
    "self.added = 1; seen = self.added",
    "del self.added; seen = hasattr(self, 'added')",
    "seen = self._total",
    "self._total += 1",
    "self._log.append(1)",
    "seen = self._unstored",
    "self.till.cash += 1; seen = self.till.cash",
    "seen = [len(self.stock), self.stock['a'], list(self.stock), self.stock.items['a']]",
    "seen = self.summary()",
    "seen = self.till.euros",
    "seen = [type(iter(each)) is type(iter([])) for each in (self.stock, self.jobs)]",
    "seen = self._first",
    "self.till, self.spare = self.spare, self.till; seen = self.till.cash",
    "self.stock = raftd.ReplicatedDict({'b': 1}); seen = list(self.stock)",
]
READS = [
    "seen = [self.count, self._total, self._unstored, len(self.stock), self.summary()]",
    "seen = self.till.euros",
    "seen = [type(iter(each)) is type(iter([])) for each in (self.stock, self.jobs)]",
    "seen = self.doubled",
    "seen = self._index.setdefault('a', self.count)",
    "self._memo = self._memo or self.count; seen = self._memo",
    "self.level = self.count; seen = self._level",
    "self._new = 1; del self._new; seen = hasattr(self, '_new')",
    "self.count = 1",
    "self.stock['b'] = 1",
    "self.summary.blocking()",
    "self.jobs.get(1)",
]


class Till(raftd.Replicated):
    def __init__(self):
        self.cash = 0

    def __getattr__(self, name):
        if name != "euros":
            raise AttributeError(name)
        return self.cash / 100


class Shop(raftd.Replicated):
    def __init__(self):
        self.count, self.names, self._total, self._log, self._unstored = 0, [], 0, [], 7
        self.stock, self.till, self.spare = raftd.ReplicatedDict(), Till(), Till()
        self.jobs, self._index, self._memo, self._level = raftd.ReplicatedQueue(), {}, None, 0

        def run(statement):
            exec(statement, names := {"self": self, "raftd": raftd})
            return names.get("seen")

        self._run = run
        self._listeners = [partial(self.stock.set, "a", 0), partial(Shop._restock, self)]

    def _restock(self):
        self.stock["a"] += 7

    @raftd.replicated
    def notify(self):
        return [listener() for listener in self._listeners], self.stock["a"]

    level = property(fset=lambda self, level: setattr(self, "_level", level))
    doubled = cached_property(lambda self: 2 * self.count)
    _first = cached_property(lambda self: self.count)

    @raftd.replicated
    def invalidate(self):
        seen = [len(self._index), self._memo, self._level]
        self.count, self._memo = self.count + 1, None
        self._index.clear()
        vars(self).pop("doubled", None)
        return seen

    @raftd.replicated
    def store_private(self):
        self._total, self._log = 10, [0]

    @raftd.replicated
    def call(self, statement):
        self.count += 1
        self.stock["a"] = self.count
        return self._run(statement)

    @raftd.readonly
    def read(self, statement):
        try:
            return self._run(statement)
        except (AttributeError, RuntimeError) as error:
            return str(error)

    @raftd.readonly
    def summary(self):
        return [self.count, self.names, self._total, self._log, self.till.cash, self.spare.cash]


def _results(kind, directory):
    peers = {1: f"127.0.0.1:{free_port()}"}
    shop, timing = Shop(), {"election_timeout": 0.2, "heartbeat": 0.02}
    with kind(1, peers, data_dir=directory, objects={"shop": shop}, **timing):
        shop._listeners.append(lambda: "later")
        assert shop.notify() == [[None, None, "later"], 7]
        shop.store_private()
        calls = {each: (shop.call(each), shop.summary.blocking()) for each in STATEMENTS}
        reads = [(shop.read.blocking(each), shop.invalidate()) for each in READS for _ in range(2)]
        return calls, reads


def test_a_closure_acts_within_the_call_or_read(tmp_path_factory):
    plain = _results(raftd.BlockingNode, tmp_path_factory.mktemp("plain"))
    assert _results(raftd.SharedNode, tmp_path_factory.mktemp("shared")) == plain
