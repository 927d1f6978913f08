"""A class behaves the same without a node, on a node, and through a client."""

import collections
import copy
import dataclasses
import enum
import functools
import json
import pickle
import sys
import threading
from typing import Generic, TypeVar

import pytest

import raftd
import raftd.testing

T = TypeVar("T")


class Poor(ValueError):
    def __init__(self, account, *, missing):
        super().__init__(f"{account} lacks {missing}")
        self.missing = missing


class Colour(enum.StrEnum):
    RED = "red"


def passed_on(method):
    @functools.wraps(method)
    def wrapper(self, *args):
        return method(self, *args)

    return wrapper


@dataclasses.dataclass(slots=True)
class Slots(raftd.Replicated):
    n: int = 0

    @raftd.replicated
    def set(self, n):
        self.n = n


class Box(raftd.Replicated, Generic[T]):
    def __init__(self):
        self.content = None

    @raftd.replicated
    def put(self, content):
        self.content = content


class Subject(raftd.Replicated):
    _ceiling = 1

    def __init__(self):
        self.of = {}
        self.hits = collections.defaultdict(int)
        self.value = None
        self.stock = raftd.ReplicatedDict[int]({"tea": 1})
        self.spare = raftd.ReplicatedDict()
        self.tags = raftd.ReplicatedSet()
        self.jobs = raftd.ReplicatedQueue()
        self.visits = raftd.ReplicatedCounter()
        self.slots = Slots()
        self.box = Box[int]()
        self._hidden = raftd.ReplicatedSet()
        self._limit = 9
        self._ceiling = 2
        self._seen = []
        self._set = set()
        self._lock = threading.Lock()

    @raftd.replicated
    def credit(self, user):
        self.of[user] = self.of.get(user, 0) + 10
        return self.of[user]

    @raftd.replicated
    def hit(self, name):
        self.hits[name] += 1
        return self.hits[name]

    @raftd.replicated
    def open(self, account):
        return f"opened {account}"

    @passed_on
    @raftd.replicated
    def apply(self, value):
        self.value = value
        return value

    @raftd.replicated
    def run(self, code):
        """Tests send their own short programs, so that one class serves them all."""
        return eval(code, globals(), {"self": self})

    @raftd.readonly
    def look(self, code):
        return eval(code, globals(), {"self": self})

    @raftd.readonly
    def kind_of(self, value):
        return type(value).__name__


def fail(error):
    raise error


@pytest.fixture(scope="module")
def cluster():
    names = [f"{way}{number}" for way in ("node", "client") for number in range(40)]
    objects = dict.fromkeys(names, Subject)
    quick = {"heartbeat": 0.01, "election_timeout": 0.05, "fsync": "unsafe-never"}
    with (
        raftd.testing.Cluster("log", 1, objects=objects, **quick) as cluster,
        raftd.ObjectClient(cluster.socket(1)) as cluster.client,
    ):
        cluster.unused = names
        yield cluster


@pytest.fixture(params=["alone", "node", "client"])
def subject(request, cluster):
    if request.param == "alone":
        return Subject()
    name = next(name for name in cluster.unused if name.startswith(request.param))
    cluster.unused.remove(name)
    if request.param == "node":
        return cluster.object(1, name)
    return cluster.client.connect(Subject(), name)


@pytest.mark.sample(2)
def test_integer_keys_and_defaultdicts_are_kept(subject):
    assert [subject.credit(7) for _ in range(3)] == [10, 20, 30]
    assert subject.of == {7: 30}
    assert [subject.hit("a"), subject.hit("a"), subject.hit("b")] == [1, 2, 1]
    for value in (
        {1: {None: [2.5]}, (1, (2,)): "x"},
        {"$raftd": ["os", "system"]},
        2**80,
        "\ud800",
    ):
        assert subject.apply(value) == value
        assert subject.value == value
    subject.apply(collections.Counter("aab"))
    assert subject.run("self.value.most_common(1)") == [["a", 2]]


def test_methods_may_have_the_names_of_a_state_machines(subject):
    assert subject.open("a") == "opened a"


def test_slots_and_generic_classes(subject):
    subject.slots.set(5)
    subject.box.put(3)
    assert (subject.slots.n, subject.box.content) == (5, 3)


def test_private_attributes_are_read_and_stored_once_changed(subject):
    assert subject.run("[self._limit, self._ceiling, self._lock.locked()]") == [9, 2, False]
    subject.run("setattr(self, '_limit', 5)")
    subject.run("self._seen.append(1)")
    subject.run("self._hidden.add(4)")
    with pytest.raises(ZeroDivisionError):
        subject.run("(self._seen.append(2), 1 / 0)")
    assert subject.look("[self._limit, self._seen, list(self._hidden)]") == [5, [1], [4]]
    with pytest.raises(TypeError, match=r"Subject\._set holds a value of type object"):
        subject.run("self._set.add(object())")
    assert subject.look("len(self._set)") == 0
    subject.run("self._set.add(1)")
    assert (subject._set, subject._limit, subject._ceiling) == ({1}, 5, 2)


def test_an_unstorable_value_is_reported_and_changes_nothing(subject):
    for code, words in {
        "setattr(self, 'value', 1j)": r"Subject\.value .* complex",
        "self.of.update(a=[range(1)])": r"Subject\.of .* range",
        "self.of.update(a=self.of)": r"Subject\.of contains itself",
        "self.stock.set('a', object())": r"Subject\.stock\.items .* object",
        "self.stock.set('a', [self.spare])": r"Subject\.stock\.items .* ReplicatedDict",
        "setattr(self, 'value', self.stock)": r"Subject\.value .* another attribute",
        "setattr(self, 'value', Box())": r"Subject\.value cannot be given a Box",
        "object()": "the result of run",
    }.items():
        with pytest.raises(TypeError, match=words):
            subject.run(f"(self.visits.add(), {code})")
    with pytest.raises(TypeError, match=r"argument of Subject\.apply .* complex"):
        subject.apply(1j)
    assert (subject.visits.value, subject.of, subject.value) == (0, {}, None)


def test_conversions_are_reported(subject, caplog):
    from raftd.objects.format import codec

    codec._warn.cache_clear()
    subject.run("setattr(self, 'value', [(1, 2), Colour.RED])")
    assert subject.value == [[1, 2], "red"]
    assert "Subject.value holds a value of type tuple" in caplog.text
    assert "Subject.value holds a value of type Colour" in caplog.text


def test_exceptions_arrive_as_themselves(subject):
    with pytest.raises(Poor, match=r"^ann lacks 3$") as caught:
        subject.run("(self.visits.add(), fail(Poor('ann', missing=3)))")
    assert isinstance(caught.value, raftd.MethodFailed), "programs of release 0.1b catch this"
    assert caught.value.missing == 3
    assert pickle.loads(pickle.dumps(caught.value)).missing == 3
    assert subject.visits.value == 0
    with pytest.raises(KeyError) as caught:
        subject.run("{}[7]")
    assert caught.value.args == (7,)
    with pytest.raises(FileNotFoundError) as caught:
        subject.run("fail(OSError(2, 'gone'))")
    assert caught.value.errno == 2
    with pytest.raises(UnicodeError):
        subject.run("b'\\xff'.decode()")
    with pytest.raises(json.JSONDecodeError) as caught:
        subject.run("json.loads('x')")
    assert caught.value.pos == 0
    with pytest.raises(TypeError, match="unexpected keyword argument 'nope'"):
        subject.credit(1, nope=2)


def test_an_exception_is_never_imported():
    from raftd.objects.format.failures import rebuild

    error = rebuild("Error", "text", {"module": "xdrlib", "class": "Error"})
    assert (type(error), str(error)) == (raftd.MethodFailed, "Error: text")
    assert "xdrlib" not in sys.modules
    assert type(rebuild("SystemExit", "1", {})) is raftd.MethodFailed


def test_a_dict_reads_like_a_dict(subject):
    stock = subject.stock
    stock["rice"] = 2
    stock.update({"salt": 3, "tea": 4})
    del stock["rice"]
    assert stock.setdefault("rice", 5) == 5
    expected = {"tea": 4, "salt": 3, "rice": 5}
    assert list(stock) == list(expected)
    assert list(stock.items()) == list(expected.items())
    assert stock == dict(stock) == stock.items == json.loads(json.dumps(stock.items)) == expected
    assert (len(stock), "tea" in stock, "x" in stock, stock["salt"]) == (3, True, False, 3)
    assert (stock.get("x", 0), stock.pop("x"), stock.pop("salt")) == (0, None, 3)
    with pytest.raises(KeyError):
        stock["salt"]
    with pytest.raises(KeyError):
        del stock["salt"]
    stock.set(7, 1)
    assert stock[7] == stock["7"] == 1
    stock.clear()
    assert not stock


def test_items_are_changed_in_place_inside_a_call_only(subject):
    subject.spare.set("a", {"n": [1]})
    subject.run("self.spare['a']['n'].append(2)")
    subject.spare["a"]["n"].append(3)
    assert subject.spare["a"] == {"n": [1, 2]}


def test_a_set_reads_like_a_set(subject):
    tags = subject.tags
    assert [tags.add(x) for x in ("b", 1, 1.0, True, (1, "a"), "1")] == [1, 1, 0, 0, 1, 1]
    assert list(tags) == ["b", 1, (1, "a"), "1"]
    assert ((1, "a") in tags, "c" in tags, len(tags)) == (True, False, 4)
    assert (tags.discard("b"), tags.discard("b")) == (True, False)
    with pytest.raises(KeyError):
        tags.remove("b")
    assert tags == {1, "1", (1, "a")}


def test_a_reversed_dict_gives_its_keys(subject):
    subject.spare.update({"1": "a", "0": "b"})
    assert list(reversed(subject.spare)) == subject.run("[*reversed(self.spare)]") == ["0", "1"]


def test_a_queue_reads_like_a_list(subject):
    jobs = subject.jobs
    jobs.put_many([3, 1])
    jobs.put(2)
    assert (len(jobs), jobs[0], jobs[-1], list(jobs), jobs.items) == (3, 3, 2, [3, 1, 2], [3, 1, 2])
    assert (jobs[:2], jobs[::-2], jobs[5:], list(reversed(jobs))) == ([3, 1], [2, 3], [], [2, 1, 3])
    subject.run("(self.jobs.items.sort(), self.jobs.items.insert(0, 0))")
    assert subject.run("self.jobs.get()") == 0
    assert [jobs.get(), jobs.get(), jobs.get()] == [1, 2, 3]
    with pytest.raises(IndexError):
        jobs.get()
    with pytest.raises(RuntimeError, match="cannot do"):
        subject.run("self.jobs.take()")


def test_collections_are_made_moved_and_removed_by_calls(subject):
    subject.run("vars(self).update(stock=self.spare, spare=self.stock)")
    assert (subject.stock, subject.spare) == ({}, {"tea": 1})
    subject.run("setattr(self, 'fresh', raftd.ReplicatedSet([1]))")
    assert subject.fresh.add(2)
    assert subject.fresh == {1, 2}
    spare = subject.spare
    subject.run("delattr(self, 'spare')")
    assert subject.look("hasattr(self, 'spare')") is False
    with pytest.raises(AttributeError, match="no longer"):
        spare.set("a", 1)


def test_a_call_with_a_key_is_applied_once(subject):
    add = subject.visits.add.options(idempotency_key=f"key {id(subject)}")
    assert [add(5), add(5), subject.visits.add(1), add(5)] == [5, 5, 6, 5]
    with pytest.raises(raftd.AdminError, match="another command") as raised:
        add(6)
    assert "may have been applied" in raised.value.hint
    for wrong in ({"idempotency_key": ""}, {"idempotency_key": 7}, {"timeout": 0}):
        with pytest.raises(ValueError, match=r"key is a string|positive number"):
            add.options(**wrong)


def test_a_read_only_method_cannot_write(subject):
    with pytest.raises(RuntimeError, match="read-only method cannot call"):
        subject.look("self.visits.add()")
    with pytest.raises(AttributeError, match="cannot be changed by a read-only method"):
        subject.look("setattr(self.visits, 'value', 1)")
    subject.stock.set("a", 1)
    for change in ("update(a=[])", "update(b=1)", "pop('a')", "clear()"):
        with pytest.raises(TypeError, match="read-only method cannot change"):
            subject.look(f"self.stock.items.{change}")


def test_the_result_of_a_read_only_method_is_a_copy(subject):
    subject.run("setattr(self, 'nested', {'a': [1]})")
    subject.look("self.nested['a']").append(2)
    assert subject.nested == subject.run("self.nested") == {"a": [1]}


def test_an_attribute_may_have_any_name_that_is_not_a_path(subject):
    subject.run("setattr(self, 'db.host', 'x')")
    assert subject.run("getattr(self, 'db.host')") == "x"
    with pytest.raises(TypeError, match=r"stock\.items"):
        subject.run("setattr(self, 'stock.items', 1)")


def test_an_exception_with_bytes_keeps_its_class(subject):
    with pytest.raises(UnicodeDecodeError, match="0xff"):
        subject.run("bytes([255]).decode()")


def test_a_watch_sees_each_change_once_and_in_order(subject):
    everything, stock = raftd.Watch(subject), raftd.Watch(subject.stock)
    subject.run("(self.stock.set('a', 1), self.visits.add())")
    with pytest.raises(ZeroDivisionError):
        subject.run("(self.stock.set('b', 1), 1 / 0)")
    subject.stock.pop("a")
    subject.stock.clear()
    assert [next(stock)[1:] for _ in range(3)] == [
        ("set", "items", "a", 1),
        ("delete", "items", "a", 1),
        ("clear", "items", None, None),
    ]
    first, second = next(everything), next(everything)
    assert first.revision == second.revision <= everything.revision
    assert [first[1:], second[1:]] == [
        ("set", "stock.items", "a", 1),
        ("set", "visits.value", None, 1),
    ]
    assert next(raftd.Watch(subject, since=first.revision)).kind == "delete"
    stock.close()
    assert list(stock) == []


def test_a_read_keeps_tuples(subject):
    assert subject.look("(1, [(2,)])") == (1, [(2,)])
    assert subject.kind_of((1,)) == subject.kind_of.blocking((1,)) == "tuple"


def test_the_collections_implement_the_abstract_classes(subject):
    stock, tags, jobs = subject.stock, subject.tags, subject.jobs
    assert isinstance(stock, collections.abc.MutableMapping)
    stock["rice"] = 2
    assert (stock.popitem(), {**stock}, stock == raftd.ReplicatedDict({"tea": 1})) == (
        ("rice", 2),
        {"tea": 1},
        True,
    )
    assert isinstance(tags, collections.abc.MutableSet)
    subject.tags |= {1, 2, 3, 4}
    subject.tags -= {1}
    subject.tags &= {2, 3, 9}
    subject.tags ^= {3, (5, 6)}
    assert (tags | {7}, {2, 7} & tags, tags <= {2, (5, 6)}) == ({2, (5, 6), 7}, {2}, True)
    assert (tags.isdisjoint([1]), tags.pop(), tags.pop()) == (True, (5, 6), 2)
    with pytest.raises(KeyError):
        tags.pop()
    assert isinstance(jobs, collections.abc.Sequence)
    jobs.put_many("aba")
    assert (jobs.index("b"), jobs.count("a"), "c" in jobs) == (1, 2, False)


def test_a_collection_shows_its_first_items(subject):
    subject.tags.add((1, "a"))
    subject.jobs.put_many(range(1000))
    assert [repr(each) for each in (subject.stock, subject.tags, subject.visits)] == [
        "ReplicatedDict({'tea': 1})",
        "ReplicatedSet({(1, 'a')})",
        "ReplicatedCounter(0)",
    ]
    assert repr(subject.jobs).endswith("18, 19, ... 980 more])")
    assert subject.run("repr(self.spare)") == "ReplicatedDict({})"


@pytest.mark.sample(2)
def test_long_answers(subject):
    for number in range(3):
        subject.spare.set(str(number), "x" * 900_000)
    assert sum(map(len, subject.spare.values())) == 2_700_000


# --- without a node -----------------------------------------------------------------------------


def test_a_test_may_set_up_and_copy_an_object_without_a_node():
    settings = raftd.ReplicatedDict()
    settings.items["a"] = 1
    settings.set("b", 2)
    settings.items["c"] = 3
    other = copy.deepcopy(settings)
    assert other.pop("a") == 1
    assert (settings, other) == ({"a": 1, "b": 2, "c": 3}, {"b": 2, "c": 3})
    counter = raftd.ReplicatedCounter()
    counter.value = 5
    assert (counter.add(), int(counter)) == (6, 6)


def test_mistakes_in_a_class_are_reported_early(tmp_path):
    class Wrong(raftd.Replicated):
        def __init__(self):
            self.tags = threading.Lock()

    with pytest.raises(TypeError, match=r"Wrong\.tags .*private attribute"):
        raftd.Node(1, {1: "127.0.0.1:1"}, data_dir=tmp_path, state_machine=Wrong())
    with pytest.raises(TypeError, match="cannot be async"):

        @raftd.replicated
        async def wait(self): ...


def test_an_annotation_may_name_a_class_that_is_defined_later():
    class Early(raftd.Replicated):
        @raftd.replicated
        def echo(self, value: Later) -> Later:  # noqa: F821
            return value

    assert Early().echo(1) == 1
