"""After every call an object is what a restart would load: a change is stored, or refused."""

import dataclasses
import itertools
import logging
import queue
import random
import threading
import types

import pytest

import raftd
from raftd.objects.apply import executor
from raftd.objects.format.batch import EMPTY_BATCH


@dataclasses.dataclass
class Account:
    balance: int = 0
    lock: object = dataclasses.field(default_factory=threading.Lock)


class Round(raftd.Replicated):
    def __init__(self, tries=0):
        self._tries = tries
        self._listeners = []

    @raftd.replicated
    def attempt(self):
        self._tries += 1
        for listener in self._listeners:
            listener(self._tries)
        return self._tries


class Game(raftd.Replicated):
    history = []

    def __init__(self):
        self.score = 0
        self.round = Round()
        self._account = Account()
        self._inner = Round()
        self._space = types.SimpleNamespace(items=[{"a": 1}])
        self._random = random.Random(1)
        self._ids = itertools.count()
        self._lock, self._log = threading.RLock(), logging.getLogger("game")
        self._event, self._queue, self._heard = threading.Event(), queue.Queue(), []
        self._callback = self._heard.append

    @raftd.replicated
    def run(self, code):
        exec(code, globals(), {"self": self})

    @raftd.replicated
    def get(self, code):
        return eval(code, globals(), {"self": self})


@pytest.mark.parametrize(
    ("change", "reading"),
    [
        ("self._account.balance += 10", "self._account.balance"),
        ("self._space.items[0]['a'] = True", "repr(self._space.items)"),
        ("self._inner.attempt()", "self._inner._tries"),
        ("self._random.random()", "hash(self._random.getstate()[1])"),
        ("next(self._ids)", "0"),
    ],
)
def test_a_change_in_a_private_object_is_refused(member, change, reading):
    game = member(Game)
    before = game.call("get", reading)
    with pytest.raises(TypeError, match=r"Game\._\w+ "):
        game.call("run", f"self.score += 1; {change}")
    with pytest.raises((ZeroDivisionError, TypeError)):
        game.call("run", f"{change}; 1 / 0")
    assert (game.call("get", reading), game.root.score, next(game.root._ids)) == (before, 0, 0)


def test_a_change_in_a_declared_private_object_is_stored(member, declared):
    @raftd.storable
    @dataclasses.dataclass
    class Purse:
        coins: int = 0

    class Owner(Game):
        def __init__(self):
            self._purse = Purse()

    owner = member(Owner)
    owner.call("run", "self._purse.coins += 10")
    assert owner.restarted().root._purse == owner.call("get", "self._purse") == Purse(10)


def test_locks_loggers_and_callbacks_work(member):
    game = member(Game)
    game.call(
        "run",
        "with self._lock, self._account.lock: self._log.debug('a'); self._callback(1)\n"
        "self._event.set(); self._queue.put(2)",
    )
    root = game.root
    assert (root._heard, root._event.is_set(), root._queue.get_nowait()) == ([1], True, 2)


def test_a_list_of_the_class_becomes_one_of_the_object(member):
    game = member(Game)
    game.call("run", "self.history.append(1)")
    assert (game.restarted().root.history, Game.history) == ([1], [])


@pytest.mark.parametrize("cluster_version", [2, 3])
def test_a_new_object_has_nothing_of_the_one_that_it_replaces(member, cluster_version):
    game = member(Game, cluster_version)
    assert [game.call("round.attempt") for _ in range(3)] == [1, 2, 3]
    game.call("run", "self.round = Round()")
    assert game.call("round.attempt") == 1


def test_a_new_object_keeps_its_private_values_and_the_listeners_of_the_process(member):
    heard = []

    def with_listener():
        game = Game()
        game.round._listeners.append(heard.append)
        return game

    members = [member(Game), member(with_listener)]
    for game in members:
        game.call("run", "self.round = Round(7)")
        assert game.restarted().call("round.attempt") == 8
    assert (heard, members[0].digest) == ([8], members[1].digest)


@pytest.mark.parametrize("cluster_version", [2, 3])
def test_attributes_have_one_order(member, cluster_version):
    game = member(Game, cluster_version)
    game.call("run", "self.z = self.a = 1")
    names = "[name for name in vars(self) if name in 'a round score z']"
    assert game.call("get", names) == game.restarted().call("get", names)


def test_a_batch_that_fails_after_its_first_call_is_undone_in_memory_too(member, monkeypatch):
    game = member(Game)
    calls = b'["run",1,{},["self.score += 1"]],["run",1,{},["f = lambda f: f(f); f(f)"]]'
    commit, failures = executor.commit, [RecursionError()]

    def commit_and_fail(*args):
        commit(*args)
        if failures:
            raise failures.pop()

    monkeypatch.setattr(executor, "commit", commit_and_fail)
    game.apply(EMPTY_BATCH.replace(b"[]", b"[%b]" % calls, 1))
    assert game.root.score == game.restarted().root.score == 1


def test_batches_with_arguments_near_the_limit_of_the_parser_are_applied_once(member):
    game = member(Game)
    for depth in range(900, 1000, 3):
        calls = b'["run",1,{},["self.score += 1"]],["get",1,{},[%b]]' % (
            b"[" * depth + b"]" * depth
        )
        game.apply(EMPTY_BATCH.replace(b"[]", b"[%b]" % calls, 1))
    assert game.root.score == game.restarted().root.score == 34


class NewRound(Round):
    def __init__(self, tries=0):
        super().__init__(tries)
        self.bonus, self._limit, self.votes = 5, 3, raftd.ReplicatedSet(["a"])


@pytest.mark.parametrize("announced", [False, True])
def test_members_agree_while_a_nested_class_gains_attributes(member, announced):
    def version(kind):
        class Match(raftd.Replicated):
            def __init__(self):
                self.round = kind()

            @raftd.replicated
            def renew(self):
                self.round = kind()

        return Match

    old, new = member(version(Round)), member(version(NewRound), initialize=False)
    for command in old.log:
        new.apply(command)
    if announced:
        new.initialize()
        for command in new.log:
            old.apply(command)
    for each in (old, new):
        each.apply(member.command("renew"))
    assert (old.digest, old.records()) == (new.digest, new.records())
    for each in (old.restarted(version(NewRound)), new):
        assert (each.root.round.bonus, list(each.root.round.votes)) == (5, ["a"])
