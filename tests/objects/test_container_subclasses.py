"""A copy of a container has its items, whatever its own methods do with new ones."""

from collections import Counter, OrderedDict, defaultdict, deque

import pytest
from werkzeug.datastructures import MultiDict

import raftd
from raftd.objects.calling.local import clone


def _newest_first(base):
    class Recent(base):
        def append(self, item):
            self.insert(0, item)

    return Recent(["a", "b"])


def _doubling(base):
    class Doubling(base):
        def __setitem__(self, key, item):
            super().__setitem__(key, 2 * item)

    return Doubling(a=1, b=2)


def _unique(base):
    class Unique(base):
        def append(self, item):
            if item not in self.seen:
                self.seen.add(item)
                super().append(item)

    made = Unique(["a", "b"])
    made.seen = {"a", "b"}
    return made


def _named(base):
    class Named(base):
        def __init__(self, name=""):
            super().__init__()

    made = Named()
    made["a"] = 1
    return made


def _items(value):
    return [list(pair) for pair in value.items()] if isinstance(value, dict) else list(value)


@pytest.mark.parametrize(
    ("make", "base"),
    [
        *((make, base) for make in (_newest_first, _unique) for base in (list, deque)),
        *((make, base) for make in (_doubling, _named) for base in (dict, OrderedDict, Counter)),
    ],
)
def test_a_call_sees_the_items_of_a_private_container(member, make, base):
    class Root(raftd.Replicated):
        def __init__(self):
            self._held = make(base)

        @raftd.replicated
        def look(self):
            return _items(self._held)

    node = member(Root, 4)
    assert node.call("look") == node.restarted().call("look") == _items(make(base))


def test_a_read_returns_all_values_of_a_multidict():
    class Root(raftd.Replicated):
        @raftd.readonly
        def query(self):
            return MultiDict([("tag", "a"), ("tag", "b")])

    assert Root().query().getlist("tag") == ["a", "b"]


def _add(held, key):
    if isinstance(held, dict):
        held[key] = [key]
    else:
        (held.add if isinstance(held, set) else held.append)(key)


def _indexed(base, slots):
    """Return a container that lists its keys in an attribute."""
    name = "__setitem__" if issubclass(base, dict) else "add" if base is set else "append"

    def add(self, key, *item):
        self.order.append(key)
        getattr(base, name)(self, key, *item)

    def init(self, *_):
        self.order = []

    held = type("Indexed", (base,), {name: add, "__init__": init, "__slots__": slots})()
    _add(held, "a")
    return held


class Holder(raftd.Replicated):
    def __init__(self, held):
        self._held = held

    @raftd.replicated
    def call(self, code):
        return eval(code, globals(), {"held": self._held})

    @raftd.readonly
    def read(self, code):
        return eval(code, globals(), {"held": self._held})


@pytest.mark.parametrize("read", ["None", "held", "_add(held, 'b')"])
@pytest.mark.parametrize("slots", [(), ("order",)])
@pytest.mark.parametrize("base", [list, deque, set, dict, defaultdict, OrderedDict, Counter])
def test_the_attributes_of_a_copy_fit_its_items(member, base, slots, read):
    slots = slots or (() if base.__dictoffset__ else ("__dict__",))
    node = member(lambda: Holder(_indexed(base, slots)), 4)
    result = node.root.read(read)
    if result is not None and not hasattr(base, "__copy__"):
        assert list(result) == result.order == node.root._held.order == ["a"]
    assert node.call("call", "[list(held), held.order]") == [["a"], ["a"]]


class Mirrored(dict):
    def __setitem__(self, key, item):
        vars(self)[key] = list(item)
        super().__setitem__(key, vars(self)[key])


class OwnNamespace(dict):
    def __init__(self):
        self.__dict__ = self


@pytest.mark.parametrize(
    ("kind", "change"),
    [(Mirrored, "held.a.append('b')"), (OwnNamespace, "setattr(held, 'a', ['a', 'b'])")],
)
def test_a_change_of_an_item_through_its_attribute_is_stored(member, kind, change):
    _add(held := kind(), "a")
    node = member(lambda: Holder(held), 4)
    node.root.read("held").a.clear()
    node.call("call", change)
    assert node.restarted().call("call", "held") == {"a": ["a", "b"]}


class Frozen(dict):
    __setitem__ = None


PLANS = Frozen(basic=[])


def test_a_container_that_refuses_items_stays_shared(member):
    assert member(lambda: Holder(PLANS), 4).call("call", "held is PLANS")


def test_a_read_adds_no_item_again(member):
    added = []
    held = type("Observed", (list,), {"append": added.append})("a")
    assert (member(lambda: Holder(held), 4).root.read("held"), added) == (["a"], [])


def test_the_copy_for_a_shared_node_has_the_same_order():
    holder = Holder(_newest_first(list))
    holder._held.append(holder.read)
    assert clone(holder)._held[1:] == ["a", "b"]
