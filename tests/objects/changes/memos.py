"""One member memoizes a value that cannot be stored, and a call invalidates the memo.

The oracle: members agree. Calls must get a lock or the like that a read has added; a warning then
says that members may differ, and its remedies work.
"""

from itertools import product
from unittest.mock import patch

from tests.objects.changes.cluster import Cluster, Program, Wrong

_SOURCE = """
import fractions, pathlib, re, threading, types, zoneinfo, raftd
class Root(raftd.Replicated, local={local}):
    def __init__(self): self._memo, self.part = dict(), raftd.ReplicatedDict()
    def fill(self, key): self._memo[key] = {value}
    look, option = raftd.readonly(fill), property(None, fill)
    @raftd.replicated
    def run(self): {statement}
"""
_VALUES = (
    "zoneinfo.ZoneInfo('UTC')",
    "pathlib.Path('a')",
    "fractions.Fraction(1)",
    "re.compile('a')",
    "re.match('a', 'a')",
    "dict().keys()",
    "types.MappingProxyType({})",
    "self.part",
    "[(pathlib.Path('a'), self.part)]",
)
_OF_PROCESS = ("iter([])", "threading.Lock()", "lambda: 1")
CASES = list(product(_VALUES + _OF_PROCESS, ("read", "setter"), ("clear", "assignment", "local")))


def compare(value, author, way):
    statement = "self._memo = {}" if way == "assignment" else "self._memo.clear()"
    local = ["_memo"] * (way == "local")
    cluster = Cluster(_SOURCE.format(value=value, local=local, statement=statement))
    node = cluster.nodes[0]
    node.program.enter()
    with patch("raftd.objects.state.advice.warn_of_trace") as warning:
        node.root.look(1) if author == "read" else setattr(node.root, "option", 1)
    if not (value in _OF_PROCESS and warning.called and way == "clear"):
        cluster.call(node, "run")
        if node.root._memo:
            raise Wrong("the memo is still filled")


_CACHED_SOURCE = """
import functools, zoneinfo, raftd
class Client(str):
    def __enter__(self): pass
class Root(raftd.Replicated, local={local}):
    def __init__(self): self.text = "UTC"
    _value = functools.cached_property(lambda self: {value}(self.text))
    @raftd.readonly
    def look(self): return str(self._value)
    @raftd.replicated
    def use(self): return self.look()
    @raftd.replicated
    def move(self, text):
        self.text = text
        {removal}
        return {result}
"""
CACHED_CASES = list(
    product(
        ("zoneinfo.ZoneInfo", "Client", "str"),
        (
            "vars(self).pop('_value', None)",
            "del self._value",
            "if '_value' in vars(self): del self._value",
            "if '_value' in vars(self): del vars(self)['_value']",
        ),
        ("text", "self.look()"),
        ("log", "snapshot", "local"),
    )
)


def compare_cached(value, removal, result, way):
    """The memo is a cached property, which one member has not filled."""
    local = ["_value"] * (way == "local")
    source = _CACHED_SOURCE.format(value=value, removal=removal, result=result, local=local)
    cluster = Cluster(source)
    first, second, _ = cluster.nodes
    for text in ("GMT", "UTC"):
        first.root.look(), second.root.look()
        second.is_up = way != "snapshot"
        with patch("raftd.objects.state.absorb._warn_of_removal") as warning:
            found = {cluster.call(first, "move", text)}
        if not second.is_up:
            if warning.called != (removal.startswith("if") and value != "str"):
                raise Wrong("only a conditional removal needs a warning")
            second.install(first.checkpoint())
            second.is_up = True
        found |= {cluster.call(first, "use"), first.root.look(), second.root.look()}
        if found != {text}:
            raise Wrong(f"the cached value is outdated: {found}")
        if len({node.machine.digest(node._applier.reader) for node in cluster.nodes}) > 1:
            raise Wrong("the hashes of the stores differ")


_KEPT_SOURCE = """
import functools, threading, zoneinfo, raftd
class Part(raftd.Replicated, local={local}):
    _value = functools.cached_property(lambda self: {value})
    @raftd.replicated
    def run(self): {statement}
class Root(raftd.Replicated):
    def __init__(self): self.part = Part()
    @raftd.replicated
    def renew(self): self.part = Part()
"""
_ZONE = "zoneinfo.ZoneInfo.no_cache('UTC')"
_STATEMENTS = {
    "nothing": "pass",
    "use": "self._value",
    "lookup": "'_value' in vars(self)",
    "other": "vars(self).pop('_other', None)",
    "pop": "vars(self).pop('_value', None)",
    "replacement": "pass",
}
KEPT_CASES = list(
    product((_ZONE, "threading.Lock()", "lambda: 0"), _STATEMENTS, ("private", "local"))
)


def compare_kept(value, action, place):
    """A snapshot resets the same values as its call does, although its sender has cached none."""
    local = ["_value"] * (place == "local")
    cluster = Cluster(_KEPT_SOURCE.format(value=value, statement=_STATEMENTS[action], local=local))
    sender, *others = cluster.nodes
    before = [node.root.part._value for node in others]
    others[0].is_up = False
    cluster.call(sender, "renew" if action == "replacement" else "part.run")
    others[0].install(sender.checkpoint())
    is_due = action == "pop" or (action, value, place) == ("replacement", _ZONE, "private")
    for node, former in zip(others, before, strict=True):
        if (node.root.part._value is former) == is_due:
            raise Wrong("the value is outdated" if is_due else "the value is lost")


def compare_prefilled():
    """A later release fills a property in ``__init__``, which earlier calls have removed."""
    source = _KEPT_SOURCE.format(value="1", statement=_STATEMENTS["pop"], local=[])
    cluster = Cluster(source)
    cluster.call(cluster.nodes[0], "part.run")
    for node in cluster.nodes:
        node.start(
            Program(source + "Part.__init__ = lambda s: s._value and None"), node.checkpoint()
        )
    assert node.root.part._value == 1
    cluster.call(node, "part.run")


_FUNCTION_SOURCE = """
import collections, functools, raftd
class Root(raftd.Replicated):
    def __init__(self):
        self.names, self.tags, self.counts = [], set(), collections.Counter()
        self.inner = dict(names=[])
    def add(self, name): self.names.append(name)
    _add = functools.cached_property(lambda self: {function})
    @raftd.replicated
    def run(self, name):
        self._add(name)
        return sorted([*self.names, *self.tags, *self.counts, *self.inner["names"]])
"""
_CAPTURING = (
    "functools.partial(list.append, self.names)",
    "lambda name, names=self.names: names.append(name)",
)
FUNCTIONS = (
    "self.names.append",
    "self.names.__iadd__",
    "self.tags.add",
    "self.counts.update",
    "self.inner['names'].append",
    "self.add",
    "lambda name: self.names.append(name)",
    *_CAPTURING,
)


def compare_function(function):
    """One member has cached a function that changes stored data, and calls use it."""
    cluster = Cluster(_FUNCTION_SOURCE.format(function=function))
    node = cluster.nodes[0]
    assert callable(node.root._add)
    with patch("raftd.objects.state.caches._warn_of_function") as warning:
        try:
            if [cluster.call(node, "run", name) for name in "ab"] != [["a"], ["a", "b"]]:
                raise Wrong("a change is lost")
        except Wrong:
            if not (function in _CAPTURING and warning.called):
                raise


_LISTENERS_SOURCE = """
import collections, raftd
class Root(raftd.Replicated, local={local}):
    def __init__(self): self._topics = collections.defaultdict(list, a=[lambda _: None])
    def tidy(self, topic): {statement}
    look, option = raftd.readonly(tidy), property(None, tidy)
    @raftd.replicated
    def run(self):
        for listener in self._topics.get("a", ()): listener(1)
"""
LISTENER_CASES = list(
    product(
        ("self._topics['b']", "self._topics[topic].pop()", "self._topics.clear()"),
        ("read", "setter"),
        ("private", "local"),
    )
)


def compare_listeners(statement, author, place):
    """A listener that is added after such a change is called, or a warning asks for ``local``."""
    local = ["_topics"] * (place == "local")
    cluster = Cluster(_LISTENERS_SOURCE.format(statement=statement, local=local))
    node, heard = cluster.nodes[0], []
    node.program.enter()
    with patch(f"raftd.objects.state.advice.warn_of_{author}") as warning:
        node.root.look("a") if author == "read" else setattr(node.root, "option", "a")
    node.root._topics["a"].append(heard.append)
    cluster.call(node, "run")
    if not heard and (local or not warning.called):
        raise Wrong("the listener is lost")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in CASES:
        yield "a memo of {} is filled by a {}, and invalidated by {}.".format(*case), compare, case
    yield "a removed cache is filled at the start.", compare_prefilled, ()
    for function in FUNCTIONS:
        yield f"calls use a cached {function}.", compare_function, (function,)
    for case in LISTENER_CASES:
        yield "a listener is added after {} in a {}; {}.".format(*case), compare_listeners, case
    for case in KEPT_CASES:
        yield "a cached {} meets a call with {}; {}.".format(*case), compare_kept, case
    for case in CACHED_CASES:
        yield "a cached {} is removed by {}, with {}; {}.".format(*case), compare_cached, case
