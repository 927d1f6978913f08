"""A name that no attribute can have neither stops a member nor makes it differ."""

import dataclasses
import gc
import weakref
from types import SimpleNamespace

import pytest

import raftd


class Part(raftd.Replicated):
    pass


class Form(raftd.Replicated):
    def __init__(self):
        self.calls, self.part, self._memo = 0, Part(), []
        self._listener = lambda: dict(vars(self))

    @raftd.replicated
    def run(self, code):
        self.calls += 1
        exec(code)

    @raftd.readonly
    def fill(self):
        self._memo.append(1)

    def note(self, key):
        self._memo.append(1)
        vars(self.part).setdefault(key, 1)
        return vars(self).setdefault(key, [self.calls])

    noted = property(fset=note)


CHANGES = ["setattr(self, '', 1)", "delattr(self, '')", "vars(self)[''] = 1"]


@pytest.mark.parametrize("code", CHANGES)
def test_an_empty_name_is_refused_without_a_node(code):
    with pytest.raises(TypeError, match=r"Form .* empty name"):
        exec(f"{code}; self.run('')", {"self": Form()})


@pytest.mark.parametrize(("version", "error"), [(3, IndexError), (4, TypeError)])
def test_a_call_raises_the_error_of_its_cluster_version(start, version, error):
    form = start(Form, max_cluster_version=version)[1]
    for code in (*CHANGES, "self.part = Part(); vars(self.part)[''] = 1"):
        with pytest.raises(error):
            form.run(code)
    assert form.calls == 0


def test_version_3_raises_at_the_released_point(start):
    form = start(Form, max_cluster_version=3)[1]
    with pytest.raises(ZeroDivisionError):  # Only the end of the call would find the name.
        form.run("setattr(self, '', 1); 1 / 0")
    form.run("self.part = Part(); pytest.raises(IndexError, setattr, self.part, '', 1)")
    form.run("pytest.raises(IndexError, delattr, Part(), '')")


def test_an_empty_name_can_be_looked_up(start):
    cluster = start(Form)
    cluster[1].fill()  # Only some members may have done so.
    cluster[1].run("assert not hasattr(self, '')")
    with raftd.ObjectClient(cluster.socket(1)) as client:
        client.connect(proxy := Form())
        assert not hasattr(proxy, "")
        assert not hasattr(proxy.part, "")


KEYS = ["", 1, None, b"a", ("a", 1)]


@pytest.mark.sample(4)
@pytest.mark.parametrize("key", ["a", *KEYS])
def test_a_read_may_keep_a_cache_under_any_key(start, key):
    class Memo(Form):
        @raftd.readonly
        def get(self):
            return self.note(key)

    form = start(Memo)[1]
    for calls, code in enumerate(["self._memo.clear()", "self.part = Part(); vars(self)"]):
        assert form.get() == form.get() == [calls]
        form.run(code)
    form.noted = key
    assert vars(form)[key] == [2]


@pytest.mark.parametrize("key", KEYS)
def test_a_key_in_the_vars_of_one_process_does_not_reach_calls(start, key):
    form = start(Form)[1]
    vars(form)[key] = vars(form.part)[key] = 1
    form.run("self._listener(); self.part = Part()")
    assert form.calls == 1


@raftd.storable
@dataclasses.dataclass
class Remark:
    """With a schema in the log, each start adapts the values that are not stored."""

    text: str = ""


def test_a_name_is_not_taken_for_the_path_of_a_stored_value(start):
    class Odd(Form):
        def __init__(self):
            super().__init__()
            setattr(self, ".calls", Remark())

    cluster = start(Odd)
    cluster[1].run("")
    cluster.restart(1)
    cluster[1].run("")
    assert cluster[1].calls == 2


class Key:
    def __repr__(self):
        raise RuntimeError("its session is closed")


def test_keys_are_neither_formatted_nor_kept_after_a_reset(start, caplog):
    keys = weakref.WeakSet()

    class Keyed(Form):
        def __init__(self):
            super().__init__()
            self._index = SimpleNamespace(items=[])

        @raftd.readonly
        def get(self):
            keys.add(key := Key())
            vars(self)[key] = 1

        @raftd.readonly
        def get_with_index(self):
            self._index.items.append(self.note(Key()))

    form = start(Keyed)[1]
    form.get()
    form.get()
    form.run("vars(self)")
    form.run("")
    gc.collect()
    assert len(keys) == 0
    assert caplog.text.count("Keyed.<Key key> has changed") == 1
    form.get_with_index()
    form.noted = Key()
    form.run("self.part = Part()")


def test_a_key_is_not_kept_for_the_cache_that_it_was_part_of(start):
    keys = weakref.WeakSet()

    class Counted(Form):
        _misses = 0

        @raftd.readonly
        def get(self):
            keys.add(key := Key())
            vars(self)[key] = 1
            self._misses += 1

    form = start(Counted)[1]
    for _ in range(3):
        form.get()
    assert len(keys) == 3
    form.run("vars(self)")
    form.run("")
    gc.collect()
    assert len(keys) == 0


def test_a_key_in_an_object_without_a_node_does_not_fail_calls(start):
    class Helped(Form):
        def __init__(self):
            super().__init__()
            self._helper, self._table = Part(), Part()
            self._helper.rate = vars(self._table)[1] = 2

    form = start(Helped)[1]
    vars(form._helper)["a", 1] = 1
    form.run("self.calls = self._helper.rate + vars(self._table)[1]")
    assert form.calls == 4


def test_a_name_is_not_taken_for_the_path_of_a_collection(start):
    class Odd(raftd.ReplicatedDict):
        def __init__(self):
            super().__init__()
            setattr(self, ".items", id(self))

    odd = start(Odd, 2)[1]
    odd.set("a", Remark())
    assert odd["a"] == Remark()


def test_a_name_is_not_taken_for_the_path_of_an_item(start):
    class Odd(raftd.ReplicatedDict):
        def __init__(self):
            super().__init__()
            self.set("a", 1)
            setattr(self, "items.a", Remark())

    cluster = start(Odd)
    cluster[1].set("a", 2)
    cluster.restart(1)
    cluster[1].set("b", 3)
    assert cluster[1]["a"] == 2
