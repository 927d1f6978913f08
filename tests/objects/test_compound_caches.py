"""A cache that consists of several attributes is right after any order of reads and calls."""

import random
from decimal import Decimal
from functools import cached_property

import pytest
from sortedcontainers import SortedList

import raftd
from raftd.objects.state import advice
from raftd.objects.state.publish import restore
from raftd.objects.state.runner import run_read
from tests.objects.changes import caches


class Numbers(raftd.Replicated):
    """Each read returns the numbers from ``least`` on."""

    def __init__(self):
        self.all = [0]
        self._is_built, self._key, self._value = False, None, None
        self._list, self._set, self._memo = [], set(), {}

    def _from(self, least):
        return [n for n in self.all if n >= least]

    @raftd.replicated
    def add(self, n, upkeep):
        self.all.append(n)
        exec(upkeep)

    @raftd.readonly
    def assigned(self, least):
        if not self._is_built:
            self._value, self._is_built = list(self.all), True
        return self._value[least:]

    @raftd.readonly
    def extended(self, least):
        if not self._is_built:
            self._list.extend(self.all)
            self._is_built = True
        return self._list[least:]

    @raftd.readonly
    def indexed(self, least):
        if not self._is_built:
            self._set.update(self.all)
            self._is_built = True
        return sorted(self._set)[least:]

    @raftd.readonly
    def last(self, least):
        if least != self._key:
            self._key, self._value = least, self._from(least) or None
        return self._value or []

    @raftd.readonly
    def recent(self, least):
        if least not in self._memo:
            self._memo[least] = self._from(least)
            self._list.append(least)
            if len(self._list) > 2:
                del self._memo[self._list.pop(0)]
        return self._memo[least]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("read", "upkeep"),
    [
        ("assigned", "self._is_built = False"),
        ("assigned", "if self._value: self._value.append(n)"),
        ("extended", "if self._is_built: self._list.append(n)"),
        ("extended", "self._is_built = False; self._list.clear()"),
        ("extended", "self._is_built, self._list = False, []"),
        ("indexed", "self._set.add(n)"),
        ("indexed", "self._set.add(n)\nif n == 2: self._is_built = False"),
        ("last", "self._key = None"),
        ("recent", "while self._list: del self._memo[self._list.pop()]"),
        ("recent", "for k in list(self._memo): del self._memo[k]; self._list.remove(k)"),
    ],
)
def test_reads_answer_as_without_the_cache(member, read, upkeep):
    for seed in range(10):
        one, rng, size = member(Numbers, 4), random.Random(seed), 1
        state = one.machine.state
        for step in rng.choices(["plain", "fresh", "call", "barrier"], [4, 2, 1, 1], k=60):
            least = rng.choice([0, 1, 99])
            if step == "call":
                one.call("add", size, upkeep)
                size += 1
            elif step == "barrier":
                restore(state)
            elif step == "fresh":
                assert run_read(state, read, [least], {}) == [*range(least, size)], seed
            else:
                assert getattr(one.root, read)(least) == [*range(least, size)], seed


def test_a_call_keeps_the_cache_of_another_read(member):
    one = member(Numbers, 4)
    one.root.recent(0)
    one.root.last(0)
    one.call("add", 1, "self._memo.clear()")
    assert (one.root._list, one.root._value) == ([], [0])


@pytest.mark.parametrize("pattern", caches.PATTERNS)
@pytest.mark.usefixtures("declared")
@pytest.mark.sample(1)
def test_all_short_sequences(pattern):
    read, upkeeps = caches.PATTERNS[pattern]
    for upkeep in upkeeps:
        caches.check(read, upkeep, 2)


@pytest.mark.parametrize("in_class", caches.MEMBERS)
@pytest.mark.parametrize("pattern", [name for name in caches.PATTERNS if "cursor" in name])
@pytest.mark.usefixtures("declared")
@pytest.mark.sample(1)
def test_a_call_keeps_a_cursor_that_it_does_not_use(pattern, in_class):
    read, (upkeep, *_) = caches.PATTERNS[pattern]
    caches.check(read, upkeep, 2, in_class)


@pytest.mark.sample(1)
@pytest.mark.usefixtures("declared")
@pytest.mark.parametrize(
    "pattern",
    [
        "seen items and the cached property _lazy",
        "seen items and the cached property _early",
        "cursor and an undeclared index of __init__",
        "cursor, a list and a cached property",
    ],
)
def test_a_snapshot_treats_a_cached_property_and_its_cursor_alike(pattern):
    caches.check(caches.PATTERNS[pattern][0], "pass", 2)


@pytest.mark.long
@pytest.mark.usefixtures("declared")
def test_a_call_resets_a_cached_index_with_its_seen_items():
    read, upkeeps = caches.PATTERNS["seen items and the cached property _lazy"]
    caches.check(read, upkeeps[1], 2)


@pytest.mark.long
@pytest.mark.usefixtures("declared")
def test_a_cached_view_is_reset_with_its_container():
    read, upkeeps = caches.PATTERNS["cursor and the holder lazy_view"]
    caches.check(read, upkeeps[1], 2)


@pytest.mark.usefixtures("declared")
def test_a_call_resets_a_cache_through_vars():
    read, _ = caches.PATTERNS["memo assigned"]
    caches.check(read, "vars(self)['_memo'].clear()", 1, "_memo = None")


@pytest.mark.sample(1)
@pytest.mark.parametrize("pattern", [name for name in caches.PATTERNS if "assigned" in name])
@pytest.mark.usefixtures("declared")
def test_a_class_with_its_own_getattribute_can_assign_a_cache(pattern):
    read, upkeeps = caches.PATTERNS[pattern]
    for upkeep in upkeeps:
        caches.check(read, upkeep, 1, caches.OWN_LOOKUP)


@pytest.mark.usefixtures("declared")
def test_a_snapshot_resets_a_list_that_a_linearizable_read_has_extended():
    caches.check(caches.PATTERNS["cursor and a list"][0], "pass", 1, caches.INHERITED_LOOKUP)


@pytest.mark.usefixtures("declared")
def test_a_snapshot_resets_a_memo_behind_an_inherited_getattribute():
    read, upkeeps = caches.PATTERNS["memo in place"]
    without = "call", "restart", "linearizable 0", "linearizable 9"
    caches.check(read, upkeeps[1], 3, caches.INHERITED_LOOKUP, without)


@pytest.mark.sample(1)
@pytest.mark.parametrize("in_class", caches.ASSIGNMENTS)
@pytest.mark.usefixtures("declared")
def test_a_call_resets_a_cache_through_its_own_setattr(in_class):
    read, upkeeps = caches.PATTERNS["memo in place"]
    caches.check(read, upkeeps[0], 2, in_class)


@pytest.mark.sample(1)
@pytest.mark.parametrize("pattern", ["cursor and a list", "flag and value in place"])
@pytest.mark.usefixtures("declared")
def test_reads_see_the_whole_cache_if_setattr_bypasses_the_guard(pattern, caplog):
    advice.warn_of_bypass.cache_clear()
    read, upkeeps = caches.PATTERNS[pattern]
    caches.check(read, upkeeps[0], 2, caches.OWN_ASSIGNMENT, without=["snapshot"])
    assert "keep all parts in one dict" in caplog.text


def test_a_linearizable_read_keeps_a_container_that_the_program_holds(member):
    one = member(Numbers, 4)
    one.root.assigned(0)
    held = one.root._list
    run_read(one.machine.state, "extended", [0], {})
    assert one.root._list is held


class Memo(dict):
    def __init__(self):
        self.put = super().__setitem__


class Ranking(raftd.Replicated):
    def __init__(self):
        self.scores = [3, 1]
        self._done, self._sorted, self._memo = 0, SortedList(range(10, 5000)), Memo()

    @raftd.readonly
    def lowest(self):
        self._sorted.update(self.scores[self._done :])
        self._done = len(self.scores)
        return self._sorted[:3]

    @raftd.readonly
    def square(self, n):
        if n not in self._memo:
            self._memo.put(n, n * n)
        return self._memo[n]

    @raftd.replicated
    def done(self):
        return self._done


def test_a_cache_with_a_part_that_cannot_be_saved_is_hidden_from_calls_alone(member, caplog):
    one = member(Ranking, 4)
    for n in range(3):
        assert run_read(one.machine.state, "lowest", [], {}) == [1, 3, 10]
        assert run_read(one.machine.state, "square", [n], {}) == n * n
    assert one.call("done") == 0
    assert caplog.text.count("an object in Ranking._sorted has changed") == 1


class Journal(raftd.Replicated):
    def __init__(self):
        self.lines = ["a", "b"]
        self._done = self._reads = 0

    _upper = cached_property(lambda self: [])
    _table = cached_property(lambda self: {"a": 1})

    @raftd.readonly
    def upper(self):
        self._upper.extend(line.upper() for line in self.lines[self._done :])
        self._done = len(self.lines)
        return self._upper[:]

    @raftd.readonly
    def count(self):
        self._reads += self._table["a"]
        return self._reads

    @raftd.replicated
    def seen(self):
        return [self._done, self._reads]


def test_a_cached_property_that_reads_extend_goes_with_its_cursor(member):
    one = member(Journal, 4)
    for _ in range(2):
        assert [run_read(one.machine.state, "upper", [], {}) for _ in range(2)] == [["A", "B"]] * 2
        assert one.call("seen") == [0, 0]


def test_a_constant_cached_property_is_no_part_of_a_cache(member):
    one = member(Journal, 4)
    assert [run_read(one.machine.state, "count", [], {}) for _ in range(3)] == [1, 1, 1]
    table = one.root._table
    one.call("seen")
    assert one.root._table is table


@pytest.mark.parametrize("local", [[], ["_upper"]])
def test_a_warning_names_a_cached_property_that_is_reset_with_a_cache(member, caplog, local):
    class Own(Journal, local=local):
        pass

    advice.warn_of_reset.cache_clear()
    one = member(Own, 4)
    one.root.upper()
    one.call("seen")
    assert one.root._upper == (["A", "B"] if local else [])
    assert ("property Own._upper is reset" in caplog.text) == (not local)


class Words(raftd.Replicated):
    def __init__(self):
        self.all, self._memo = [], {}

    _index = cached_property(lambda self: [])
    _seen = cached_property(lambda self: set())

    @raftd.readonly
    def refresh(self):
        self._index.extend(word for word in self.all if word not in self._seen)
        self._seen.update(self.all)

    @raftd.readonly
    def text(self):
        return self._memo.setdefault("text", "".join(self._index))

    @raftd.replicated
    def add(self, word):
        self.all.append(word)
        self._memo.clear()


class LocalWords(Words, local=["_index", "_seen"]):
    pass


class JoinedWords(Words):
    _both = cached_property(lambda self: ([], set()))
    _index = property(lambda self: self._both[0])
    _seen = property(lambda self: self._both[1])


@pytest.mark.parametrize("kind", [Words, LocalWords, JoinedWords])
def test_an_index_that_another_read_fills_is_no_part_of_a_memo(member, kind):
    one = member(kind, 4)
    for text in ("a", "ab", "abc"):
        one.call("add", text[-1])
        one.root.refresh()
        assert one.root.text() == run_read(one.machine.state, "text", [], {}) == text


def test_a_container_that_the_program_fills_is_no_part_of_a_memo(member):
    one = member(Words, 4)
    index = one.root._index
    for text in ("a", "ab", "abc"):
        one.call("add", text[-1])
        index.append(text[-1])
        assert one.root.text() == run_read(one.machine.state, "text", [], {}) == text


class Session:
    sent = 0


class Quotes(raftd.Replicated, local=["_counts"]):
    def __init__(self):
        self._memo, self._last, self._rate = {}, None, Decimal(1)

    _session = cached_property(lambda self: Session())
    _counts = cached_property(lambda self: {"sent": 0})

    @raftd.readonly
    def client_and_memo(self):
        self._session.sent += 1
        return self._memo.setdefault("id", self._session.sent)

    @raftd.readonly
    def client_and_scalar(self):
        self._session.sent += 1
        self._last = self._session.sent
        return self._last

    @raftd.readonly
    def counter_and_memo(self):
        self._counts["sent"] += 1
        return self._memo.setdefault("id", self._counts["sent"])

    @raftd.readonly
    def counter_and_stored(self):
        return self._rate and self.counter_and_memo()

    @raftd.replicated
    def forget(self):
        self._rate += 1
        self._memo.clear()
        self._last = None


@pytest.mark.parametrize(
    "read", ["client_and_memo", "client_and_scalar", "counter_and_memo", "counter_and_stored"]
)
def test_a_call_keeps_a_cached_client_and_a_local_counter(member, read):
    one = member(Quotes, 4)
    for number in range(1, 4):
        assert run_read(one.machine.state, read, [], {}) == number
        one.call("forget")
