"""The lists and iterators of a large collection act as if they were made at once."""

import copy
import pickle
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from operator import length_hint

from tests.objects.changes.cluster import Cluster, Program, Wrong

_SOURCE = """
import dataclasses, threading
import raftd

SIZE, kept, interruptions = 1000, [], []

@dataclasses.dataclass
class Item:
    n: int

def decode(n):
    if interruptions and n == 1: interruptions.pop()()
    return Item(n)

raftd.storable(Item, encode=lambda item: item.n, decode=decode)

def edit(*items):
    for item in items:
        if isinstance(item, Item): item.n += SIZE

def in_thread(items):
    # The thread pauses inside the second item, until the result is called.
    paused, resumed = threading.Event(), threading.Event()
    interruptions.append(lambda: (paused.set(), resumed.wait()))
    thread = threading.Thread(target=lambda: (list(items), paused.set()), daemon=True)
    thread.start(); paused.wait(); interruptions.clear()
    return lambda: (resumed.set(), thread.join())

class Root(raftd.Replicated):
    def __init__(self):
        items = {{str(n): Item(n) if n < 3 else n for n in range(SIZE)}}
        self.d, self.q = raftd.ReplicatedDict(items), raftd.ReplicatedQueue([*items.values()][:5])

    @raftd.replicated
    def run(self):
        d, q = self.d, self.q
        {body}
"""
# An expression, and the same without anything lazy.
_LISTINGS = (
    ("d.values()", "[d[k] for k in d.items]"),
    ("d.keys()", "[*d.items]"),
    ("iter(d.values())", "iter([d[k] for k in d.items])"),
    ("iter(d)", "iter([*d.items])"),
    ("iter(q)", "iter(q.copy())"),
)
_CHANGES = (
    "edit(d['1'], q[1])",
    "d.clear(); q.items.clear()",
    "d.clear(); d['0'] = Item(7); q.items.insert(2, Item(7))",
    "d['0'] = d.pop('0'); q.put(q.get())",
    "del d['1']; q.items[1] = 7",
    "self.d, self.q = raftd.ReplicatedDict(), raftd.ReplicatedQueue()",
)
_USES = {
    "edited": "x = {take}; {change}; edit(*x); return list(x)",
    "taken twice": "x, y = {take}, {take}; {change}; edit(*x); return list(y)",
    "kept": "kept[:] = [{take}]; {change}",
    "kept after an item": "kept[:] = [{take}]; next(iter(kept[0])); {change}",
    "given to a thread": "resume = in_thread({take}); {change}; resume()",
}


def _member(body):
    cluster = Cluster(_SOURCE.format(body=body))
    del cluster.nodes[1:]
    return cluster, cluster.nodes[0]


def _outcome(body):
    cluster, node = _member(body)
    result = cluster.call(node, "run")
    cluster.call(node, "d.set", "later", 0)
    cluster.call(node, "q.put", 0)
    kept = [list(each) for each in node.program.module.kept]
    return repr([result, kept, node.root.d.copy(), node.root.q.copy()])


def _in_a_call(use, listing, change):
    lazy, plain = (_outcome(_USES[use].format(take=take, change=change)) for take in listing)
    if lazy != plain:
        raise Wrong("the result or the state is not that of a plain list")


def _without_class(take, change):
    """A method that uses only keys needs no class of the values."""
    body = f"d['0'] = 0; keys = {take}; list(keys); {change}"
    cluster, node = _member(body)
    source = _SOURCE.format(body=body).replace("raftd.storable", "(lambda *_, **__: 0)")
    node.start(Program(source.replace("n < 3", "False")), node.checkpoint())
    cluster.call(node, "run")


def _pickled():
    root = Program(_SOURCE.format(body="return next(iter(d))")).module.Root()
    if root.run() != pickle.loads(pickle.dumps(root)).run():
        raise Wrong("the copy of an object without a node differs")


def _outside(name):
    """An iterator can be copied, and a second thread can use it while the first one does."""
    _, node = _member("pass")
    expected, items = list(getattr(node.root, name)), iter(getattr(node.root, name))
    found, others = [next(items)], []
    with ThreadPoolExecutor(1) as pool:

        def interrupt():
            others.append(pool.submit(next, items))
            while not others[0].done() and length_hint(items) != len(expected) - 3:
                pass

        node.program.module.interruptions.append(interrupt)
        found += [next(items), *(other.result() for other in others)]
    for rest in (copy.copy(items), pickle.loads(pickle.dumps(items)), items):
        if [*found, *rest] != expected:
            raise Wrong("an item is missing or repeated")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for use, listing, change in product(_USES, _LISTINGS, _CHANGES):
        yield f"a listing is {use}: {listing[0]}; {change}", _in_a_call, (use, listing, change)
    pairs = "given to a thread", ("d.items()", "[*d.items()]"), _CHANGES[0]
    yield "a listing of pairs is given to a thread", _in_a_call, pairs
    yield "a listing leaves its object picklable", _pickled, ()
    for take, change in product(("d.keys()", "iter(d)"), ("del d['1']", "d['1'] = 0")):
        yield f"a listing of keys: {take}; {change}", _without_class, (take, change)
    for name in "dq":
        yield f"a listing outside a call: {name}", _outside, (name,)
