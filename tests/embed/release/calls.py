"""Prints the bytes that replicated objects send, store and return at cluster version 1.

It runs with release 0.1b and with today's code. calls.txt is its output with release 0.1b.
"""

import collections
import functools
from types import SimpleNamespace

import raftd


class Poor(ValueError):
    pass


def passed_on(method):
    @functools.wraps(method)
    def wrapper(self, *args):
        return method(self, *args)

    return wrapper


class Shop(raftd.Replicated):
    def __init__(self):
        self.zebra = (1, 2)
        self.of = {3: "é"}
        self.hits = collections.defaultdict(int)
        self._limit = 9

    @property
    def broken(self):
        return self.absent

    @passed_on
    @raftd.replicated
    def run(self, code):
        return eval(code, globals(), {"self": self})

    @raftd.replicated
    def keep(self, value, name="kept"):
        setattr(self, name, value)
        return value


class NewerShop(Shop):
    name = "Shop"

    def __init__(self):
        super().__init__()
        self.added = []


class Tally(raftd.ReplicatedDict):
    @raftd.replicated
    def count(self, key):
        self.set(key, self.items.get(key, 0) + 1)
        return self.items


class Jobs(raftd.ReplicatedQueue):
    @raftd.replicated
    def rotate(self):
        self.put(self.get())


def fail(error):
    raise error


class Store(dict):
    index = 0
    settings = SimpleNamespace(cluster_version=1)
    put = dict.__setitem__

    def scan(self, start, end):
        return ()


def show(target, store, calls):
    def propose(command):
        store.index += 1
        try:
            result = target.apply(store, command)
        except Exception as error:
            result = type(error).__name__
        print(command, result, dict(store))
        return result

    target.open(store)
    target.attach(1, propose)
    for call in calls:
        if isinstance(call, bytes):
            propose(call)
            continue
        try:
            print(repr(eval(call, {"o": target})))
        except (raftd.MethodFailed, LookupError, TypeError, AttributeError) as error:
            print("failed", isinstance(error, raftd.MethodFailed))


SHOP = [
    "o.run('1 / 1')",
    "o.run('self.of.update({3: 1, 4: (2,)})')",
    "o.of",
    "o.run('self.hits[1]')",
    "o.run('self._limit')",
    "o.run('self.broken')",
    "o.run('self.keep(1, \"_private\")')",
    "o.run('self.keep({1})')",
    "o.run('setattr(self, \"x\", {1})')",
    "o.run('fail(Poor(\"no\", 2))')",
    "o.keep({1: (2, float('inf'))}, name='a')",
    "o.keep({'$raftd': ['dict', []]})",
    "o.kept",
    "o.run('delattr(self, \"zebra\")')",
    "o.zebra",
    b"junk",
    b"[1, 2]",
    b'["keep", [1], {}, [1]]',
    b'["keep", [1], {}, 0]',
    b'["keep", 1, {}, []]',
    b"[7, [], {}, []]",
    b'["keep", [1], {}, [], {}]',
]

if __name__ == "__main__":
    store = Store()
    show(Shop(), store, SHOP)
    show(NewerShop(), store, ["o.keep(1)", "o.run('self.added.append(1)')", "o.added"])
    show(Shop(), store, ["o.keep(2)", "o.added"])
    show(raftd.ReplicatedCounter(), Store(), ["o.add()", "o.add(amount=2.5)", "o.add('x')"])
    tally = ["o.set('b', [1])", "o.count('a')", "o.count(7)", "o.count(7)", "o.pop('b')", "o.items"]
    show(Tally(), Store(), tally)
    show(
        Jobs(), Store(), ["o.get()", "o.put(1)", "o.put((2,))", "o.rotate()", "o.get()", "o.items"]
    )
