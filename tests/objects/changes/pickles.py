"""An object without a node that release 0.3.0 has pickled acts as one that never was."""

import pickle
from itertools import product
from unittest import mock

import raftd
from raftd.objects.format.tables import Table
from raftd.objects.state.private import Fingerprint
from raftd.objects.state.state import State
from tests.objects.changes.cluster import Wrong

_RELEASED_STATE = (
    "tables objects history reader busy machine initial prototypes initial_private initial_caches"
    " shadowed unstored string_keys link"
)


class Cart(raftd.Replicated):
    def __init__(self):
        self.names, self._limits, self._owner = [], [3], None

    @raftd.replicated
    def add(self, name):
        self.names.append(name)


class Shop(raftd.Replicated):
    def __init__(self):
        self.cart, self.sold = Cart(), raftd.ReplicatedQueue()

    @raftd.replicated
    def add(self, name):
        self.sold.put(self.cart.names)
        self.cart = Cart()
        self.cart.add(name)

    @raftd.readonly
    def show(self):
        return list(self.sold), self.cart.names, self.cart._limits


USES = {
    raftd.ReplicatedCounter: lambda it, n: (it.add(n), it.value),
    raftd.ReplicatedDict: lambda it, n: (it.set(str(n), [n]), dict(it)),
    raftd.ReplicatedSet: lambda it, n: (it.add(n), list(it)),
    raftd.ReplicatedQueue: lambda it, n: (it.put(n), list(it)),
    Cart: lambda it, n: (it.add(n), it.names),
    Shop: lambda it, n: (it.add(n), it.show()),
}


def _as_released(value):
    def only(instance, names):
        return {name: getattr(instance, name) for name in names.split()}

    def writing(kind, state):
        return mock.patch.object(kind, "__getstate__", state)

    with (
        writing(State, lambda it: only(it, _RELEASED_STATE)),
        writing(Table, lambda it: (None, only(it, "first rows snapshot timers"))),
        writing(Fingerprint, lambda it: only(it, "parts _has_data") | {"_has_shared": False}),
    ):
        return pickle.dumps(value)


def _loaded(kind, calls, dumps):
    original, use = kind(), USES[kind]
    for number in range(calls):
        use(original, number)
    if (found := use(pickle.loads(dumps(original)), 9)) != use(original, 9):
        raise Wrong(f"the loaded object gives {found}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in product(USES, (0, 2), (_as_released, pickle.dumps)):
        yield "a pickled {.__name__} after {} calls, by {.__name__}".format(*case), _loaded, case
