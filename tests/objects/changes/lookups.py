"""The hooks or the hash of a class look up its values in a registry of the replicated object.

The oracle: the program runs as on release 0.3.0. No member stops, and each starts again.
"""

from itertools import product

from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong

_SOURCE = """
import raftd
class Currency:
    def __init__(self, code): self.code = code
    def __eq__(self, other): return self.code == other.code
    def __hash__(self): return hash(checked("hash", self.code))
def checked(user, code):
    if user == {user!r}: {lookup}
    return code
hooks = dict(
    encode=lambda value: checked("encode", value.code),
    decode=lambda code: Currency(checked("decode", code)),
)
raftd.storable(Currency, **hooks)
class Root(raftd.Replicated):
    def __init__(self):
        global root
        root, self.held, self.known = self, {place}, {registry}
    @raftd.readonly
    def digits(self, code): return self.known[code]
    @raftd.replicated
    def register(self, code): self.known[code] = 2
    @raftd.replicated
    def hold(self, value): self.held["all"] = {{value}}
    @raftd.replicated
    def retire(self, code):
        del self.known[code]
        return [each.code for each in self.held.pop("all")]
"""
_NEW_VERSION = "raftd.storable(Currency, version=2, **hooks)"

_DICTS = ("dict()", "raftd.ReplicatedDict()")
_LOOKUPS = ("root.known[code]", "root.digits(code)")
CASES = list(product(("decode", "encode", "hash"), _LOOKUPS, _DICTS, _DICTS))


def look_up(user, lookup, place, registry):
    if user == "hash":  # A load hashes the items of attributes before it assigns any.
        registry = registry.replace("()", "({'EUR': 2})")
    source = _SOURCE.format(user=user, lookup=lookup, place=place, registry=registry)
    cluster = Cluster(source)
    first = cluster.nodes[0]
    for release in (source, source + _NEW_VERSION * (CLUSTER_VERSION >= 4)):
        cluster.call(first, "register", "EUR")
        cluster.call(first, "hold", first.program.module.Currency("EUR"))
        saved = first.checkpoint()
        try:
            first.start(Program(release), saved)
        except Refused as error:
            raise Wrong(error) from None
        if {type(each).__name__ for each in first.root.held["all"]} != {"Currency"}:
            raise Wrong("a read gets a placeholder after a restart")
        if cluster.call(first, "retire", "EUR") != ["EUR"] or cluster.running() != cluster.nodes:
            raise Wrong("a member cannot read the currency")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    for case in CASES:
        yield "{} looks up {}, in {} with a registry in {}.".format(*case), look_up, case
