"""The usual private caches under all short sequences of steps, against the uncached answer."""

import itertools
import re
import textwrap

from raftd.objects.state.runner import run_read
from tests.objects.changes.cluster import Cluster, Wrong

_SOURCE = """
import collections, decimal, functools, queue, raftd

class Index:
    def __init__(self):
        self.all, self.count = [], decimal.Decimal(0)

class Search:
    def __init__(self, items):
        self.items = items

class Recent(dict):
    def __init__(self):
        self.order = queue.Queue()

class Base(raftd.Replicated):
    pass

class WithProperties(Base):
    def __init__(self):
        self._early, self._early_index

    _lazy = functools.cached_property(lambda self: [])
    lazy = functools.cached_property(lambda self: [])
    _early = functools.cached_property(lambda self: [])
    _early_index = functools.cached_property(lambda self: Index())
    _lazy_index = functools.cached_property(lambda self: Index())
    _lazy_dict = functools.cached_property(lambda self: dict())
    lazy_view = functools.cached_property(lambda self: self._lazy_dict.keys())
    _lazy_search = functools.cached_property(lambda self: Search(self._lazy))
    _lazy_outer = functools.cached_property(lambda self: [self._lazy_search])
    _lazy_of_list = functools.cached_property(lambda self: Search(self._list))

    @functools.cached_property
    def _built(self):
        self._done = len(self.all)
        return self.all[:]

    @functools.cached_property
    def size(self):
        self._list[:] = self.all
        return len(self.all)

class Root({base}):
    def __init__(self):
        super().__init__()
        self.all = [0]
        self._ok, self._key, self._value, self._list = False, None, None, []
        self._memo = collections.OrderedDict()
        self._done, self._index, self._recent = 0, Index(), Recent()
        self._order = queue.Queue()
        self._both = dict(done=1, index=Index())

    {member}

    def find(self, k):
{read}

    read = raftd.readonly(find)
    getter = property(lambda self: self.find(0))

    @raftd.replicated
    def add(self, n):
        self.all.append(n)
{upkeep}
"""
_ON_MEMO = (
    "self._memo = collections.OrderedDict()",
    "self._memo.clear()",
    "for k in range(n + 1): self._memo.pop(k, None)",
    "self._memo.update({k: self.all[k:] for k in [0, *self._memo]})",
)
_ON_FLAG = ("self._ok = False; self._list.clear()", "if self._ok: self._list.append(n)")
_ON_KEY = (
    "self._key = None",
    "self._key, self._list = 0, self.all[:]",
    "if self._key is not None: self._key = None",
)
_WITH_QUEUE = (
    "memo, key = {}, (k, len(self.all)); order = {}\n"
    "if key not in memo: memo[key] = self.all[k:]; order.put(key)\n"
    "if order.qsize() > 1: del memo[order.get()]\nreturn memo[key]"
)
_WITH_CURSOR = (
    "items = self.{}; items.extend(self.all[self._done:]); self._done = len(self.all)\n"
    "return items[k:]"
)
# A read that returns ``self.all[k:]``, and the ways in which a call keeps it right.
PATTERNS = {
    "memo in place": ("return self._memo.setdefault(k, self.all[k:])", _ON_MEMO),
    "memo assigned": (
        "self._memo = {k: self.all[k:], **self._memo}; return self._memo[k]",
        _ON_MEMO,
    ),
    "flag and value assigned": (
        "if not self._ok: self._ok, self._list = True, self.all[:]\nreturn self._list[k:]",
        (*_ON_FLAG, "self._ok = False"),
    ),
    "flag and value in place": (
        "if not self._ok: self._list.extend(self.all); self._ok = True\nreturn self._list[k:]",
        (*_ON_FLAG, "self._ok, self._list = False, []"),
    ),
    "key and value assigned": (
        "if k != self._key: self._key, self._list = k, self.all[k:]\nreturn self._list",
        _ON_KEY,
    ),
    "key and value in place": (
        "if k != self._key: self._key, self._list[:] = k, self.all[k:]\nreturn self._list",
        _ON_KEY,
    ),
    "LRU of one dict": (
        "self._memo.setdefault(k, self.all[k:]); self._memo.move_to_end(k)\n"
        "if len(self._memo) > 1: self._memo.popitem(last=False)\nreturn self._memo[k]",
        _ON_MEMO,
    ),
    "LRU of a dict and a list": (
        "if k not in self._memo: self._memo[k] = self.all[k:]; self._list.append(k)\n"
        "if len(self._list) > 1: del self._memo[self._list.pop(0)]\nreturn self._memo[k]",
        (
            "self._memo.clear(); self._list = []",
            "while self._list: self._memo.pop(self._list.pop())",
            "self._memo.update({k: self.all[k:] for k in self._memo})",
        ),
    ),
    "lazy index in place": (
        "if not self._ok: self._memo.update(dict.fromkeys(self.all)); self._ok = True\n"
        "return sorted(self._memo)[k:]",
        ("self._memo[n] = None", "self._ok = False"),
    ),
    "lazy index assigned": (
        "self._value = self._value or set(self.all); return sorted(self._value)[k:]",
        (
            "self._value = None",
            "if self._value: self._value.add(n)",
            "self.find(0); self._value.add(n)",
        ),
    ),
    "lazy attribute": (
        "if not hasattr(self, '_new'): self._new = self.all[:]\nreturn self._new[k:]",
        ("if hasattr(self, '_new'): del self._new", "vars(self).pop('_new', None)"),
    ),
    "cursor and an undeclared index": (
        "self._index.all += self.all[self._done:]; self._done = len(self.all)\n"
        "return self._index.all[k:]",
        ("pass",),
    ),
    "cursor and an undeclared index that starts later": (
        "self._index.all += self.all[self._done or 1:]; self._done = len(self.all)\n"
        "return [0, *self._index.all][k:]",
        ("pass",),
    ),
    "cursor, flag and an undeclared index": (
        "if not self._ok: self._index.all += self.all[self._done:]\n"
        "self._ok, self._done = True, len(self.all); return self._index.all[k:]",
        ("self._ok = False",),
    ),
    "cursor and a list": (
        "self._list.extend(self.all[self._done:]); self._done = len(self.all)\n"
        "return self._list[k:]",
        ("pass",),
    ),
    "cursor and a list in one dict": (
        "memo = self._memo; memo.setdefault('all', []).extend(self.all[memo.get('done', 0):])\n"
        "memo['done'] = len(self.all); return memo['all'][k:]",
        ("pass", "self._memo.clear()"),
    ),
    "cursor and an undeclared index in one dict": (
        "both = self._both; both['index'].all += self.all[both['done']:]\n"
        "both.update(done=len(self.all), is_used=True); return [0, *both['index'].all][k:]",
        ("pass",),
    ),
    "cursor and an undeclared sum": (
        "for _ in self.all[self._done:]: self._index.count += 1\n"
        "self._done = len(self.all); return [*range(k, int(self._index.count))]",
        ("pass",),
    ),
    **{
        f"cursor and the cached property {name}": (
            _WITH_CURSOR.format(name),
            (
                "pass",
                "self._done",
                f"self.{name}",
                "self.find(0)",
                f"self._done = 0; vars(self).pop('{name}', None)",
                f"self.{name}.clear(); self._done = 0",
            ),
        )
        for name in ("_lazy", "lazy", "_built")
    },
    "cursor and a cached property of __init__": (_WITH_CURSOR.format("_early"), ("pass",)),
    "cursor and an undeclared index in a cached property": (
        _WITH_CURSOR.format("_lazy_index.all"),
        ("pass",),
    ),
    "cursor and an undeclared index of __init__": (
        _WITH_CURSOR.format("_early_index.all"),
        ("pass",),
    ),
    **{
        f"seen items and the cached property {name}": (
            f"self.{name}.extend(n for n in self.all if n not in self._memo)\n"
            f"self._memo.update(dict.fromkeys(self.all)); return self.{name}[k:]",
            ("pass", "len(self._memo)") if name == "_lazy" else ("pass",),
        )
        for name in ("_lazy", "_lazy_index.all", "_early", "_early_index.all")
    },
    "memo and two cached properties": (
        "self._lazy.extend(n for n in self.all if n not in self._lazy_dict)\n"
        "self._lazy_dict.update(dict.fromkeys(self.all))\n"
        "return self._memo.setdefault(k, self._lazy[k:])",
        _ON_MEMO,
    ),
    "cursor, a list and a cached property": (
        "new = self.all[self._done:]; self._list.extend(new); self._lazy.extend(new)\n"
        "self._done = len(self.all); return max(self._list, self._lazy, key=len)[k:]",
        ("pass", "self._done"),
    ),
    **{
        f"cursor and the holder {holder}": (
            f"new = dict.fromkeys(self.all[self._done:]); self.{fill}(new)\n"
            f"self._done = len(self.all); return list(self.{holder})[k:]",
            # A helper around a private list may be a client, so no call resets it.
            ("pass",) if fill == "_list.extend" else ("pass", "self._done"),
        )
        for fill, holder in (
            ("_lazy.extend", "_lazy_search.items"),
            ("_lazy.extend", "_lazy_outer[0].items"),
            ("_lazy_dict.update", "lazy_view"),
            ("_list.extend", "_lazy_of_list.items"),
        )
    },
    "cursor and a helper that fills a fetched cached property": (
        "items = self._lazy; self._lazy_search.items.extend(self.all[self._done:])\n"
        "self._done = len(self.all); return items[k:]",
        ("pass", "self._done"),
    ),
    "cursor and a late bucket in one cached property": (
        "both = self._lazy_dict; items = [both.setdefault(n, []) for n in range(64)][-1]\n"
        "items.extend(self.all[both.get('done', 0):]); both['done'] = len(self.all)\n"
        "return self._memo.setdefault(k, items[k:])",
        _ON_MEMO,
    ),
    "flag and a cached property": (
        "if not self._ok: self._lazy.extend(self.all); self._ok = True\nreturn self._lazy[k:]",
        ("if self._ok: self._lazy.append(n)", "self._ok = False; vars(self).pop('_lazy', None)"),
    ),
    "list that a cached property fills": (
        "size = self.size; return self._list[k:size]",
        ("vars(self).pop('size', None)", "vars(self).pop('size', None); self._list = []"),
    ),
    "memo beside a constant cached property": (
        "return self._memo.setdefault(k, self.all[k:] + self._lazy)",
        _ON_MEMO,
    ),
    "memo beside a constant object": (
        "return self._memo.setdefault(k, self.all[k:] + self._index.all)",
        _ON_MEMO,
    ),
    "LRU of a dict and a queue": (_WITH_QUEUE.format("self._memo", "self._order"), ("pass",)),
    "LRU with a queue inside": (_WITH_QUEUE.format("self._recent", "memo.order"), ("pass",)),
}
# With these in its class, each call gets the attributes in advance.
MEMBERS = ("_done, _key = 0, None", "def __getattr__(self, name): raise AttributeError(name)")
OWN_LOOKUP = "def __getattribute__(self, name): return object.__getattribute__(self, name)"
INHERITED_LOOKUP = "def __getattribute__(self, name): return super().__getattribute__(name)"
OWN_ASSIGNMENT = "def __setattr__(self, name, value): object.__setattr__(self, name, value)"
ASSIGNMENTS = (OWN_ASSIGNMENT, f"{OWN_ASSIGNMENT}\n    {MEMBERS[1]}")
IN_ONE = ("memo in place", "LRU of one dict", "cursor and a list in one dict")
_READS = ("plain 9", "plain 0", "linearizable 9", "linearizable 0")
_STEPS = (*_READS, "call", "restart", "snapshot")


def _answer(node, way, k):
    if way == "linearizable":
        return run_read(node.machine.state, "read", [k], {})
    return node.root.getter if way == "getter" else node.root.read(k)


def check(read, upkeep, length, member="", without=()):
    """Try all sequences of this length, before and after a call has stored parts of the cache."""
    read, upkeep = (textwrap.indent(each, " " * 8) for each in (read, upkeep))
    base = "WithProperties" if re.search(r"self\._?(lazy|early|built|size)", read) else "Base"
    cluster = Cluster(_SOURCE.format(base=base, read=read, upkeep=upkeep, member=member))
    node = cluster.nodes[0]
    disks, digests = [node.checkpoint()], [node.digest]  # Of a member that is never read.
    for n in range(1, length + 4):
        node.apply(b'["add",[%d],{},[]]' % n)
        disks.append(node.checkpoint())
        digests.append(node.digest)
    possible = [step for step in _STEPS if step not in without]
    # A linearizable read extends the filled cache before a snapshot resets it.
    ending = [
        step for step in ("call", "linearizable 0", "snapshot", "plain 0") if step in possible
    ]
    for first, *steps in itertools.product((0, 1), *[possible] * length):
        n = first
        node.restart(disks[n].clone())
        for step in (*steps, *_READS, *ending):
            n += step in ("call", "snapshot")
            if step == "call":
                node.apply(b'["add",[%d],{},[]]' % n)
            elif step in _READS:
                way, k = step.split()
                if (found := _answer(node, way, int(k))) != [*range(int(k), n + 1)]:
                    raise Wrong(f"{step} gives {found} with {first} calls and then {steps}")
            else:
                (node.restart if step == "restart" else node.install)(disks[n].clone())
            if node.digest != digests[n]:
                raise Wrong(f"members differ with {first} calls and then {steps}")


def trials(length=3):
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for name, (read, upkeeps) in PATTERNS.items():
        for upkeep in upkeeps:
            yield f"cache, {name}: {upkeep}", check, (read, upkeep, length)
            for member in (*MEMBERS, INHERITED_LOOKUP, *(ASSIGNMENTS if name in IN_ONE else ())):
                yield f"cache, {name}: {upkeep}; {member}", check, (read, upkeep, 2, member)
