"""A large container is exported as a plain one is, although methods and reads get a subclass."""

from itertools import product
from types import SimpleNamespace

from raftd.objects.state import runner
from tests.objects.changes.cluster import Cluster, Wrong

_SOURCE = """
import json, pickle, yaml
from collections import Counter, OrderedDict, defaultdict, deque
import raftd

class Lenient(yaml.SafeDumper): pass
class Catching(yaml.SafeDumper): pass
Lenient.add_representer(None, lambda dumper, _: dumper.represent_str("?"))
Catching.add_multi_representer(object, lambda dumper, x: dumper.represent_str(str(len(x))))

def export(x):
    try: return {export}
    except (yaml.YAMLError, TypeError) as error:
        if {may_fail}: return type(error).__name__
        raise

def fill(self):
    table = dict.fromkeys(map(str, range({size})), 1)
    {setup}

class Root(raftd.Replicated):
    __init__ = fill
    @raftd.readonly
    def read(self): return export({value})
    @raftd.replicated
    def run(self): return export({value})
"""
_EXPORTS = (
    "yaml.dump(x)",
    "yaml.safe_dump(x)",
    "yaml.dump([x, x])",
    "yaml.dump(x, Dumper=Lenient)",
    "yaml.dump(x, Dumper=Catching)",
    "json.dumps(x)",
    "repr(pickle.loads(pickle.dumps(x)) == x)",
)
_VALUES = (
    "table",
    "list(table)",
    "set(table)",
    "dict(inner=table)",
    "Counter(table)",
    "OrderedDict(table)",
    "defaultdict(int, table)",
)


def _in_read(export, attribute, value):
    setup = f"{attribute} = {value}"
    source = _SOURCE.format(export=export, may_fail=True, size=501, setup=setup, value=attribute)
    node = Cluster(source).nodes[0]
    node.program.module.fill(plain := SimpleNamespace())
    found = runner.run_read(node.machine.state, "read", [], {})
    if found != node.program.module.export(*vars(plain).values()):
        raise Wrong(f"the read gives {found:.100}")


def _in_call(export, part):
    setup, value = "self.d = raftd.ReplicatedDict(table)", f"self.d.{part}()"
    source = _SOURCE.format(export=export, may_fail=False, size=1000, setup=setup, value=value)
    cluster = Cluster(source)
    del cluster.nodes[1:]
    if (found := cluster.call(cluster.nodes[0], "run")) != cluster.nodes[0].root.read():
        raise Wrong(f"the call gives {found:.100}")


def trials():
    """Yield the name of each trial, a function that raises Wrong, and its arguments."""
    holders = [*product(("self.it", "self._it"), _VALUES), ("self._it", "deque(table)")]
    for export, (attribute, value) in product(_EXPORTS, holders):
        yield (
            f"an export by {export} of {attribute} = {value}",
            _in_read,
            (export, attribute, value),
        )
    for export, part in product(_EXPORTS, ("keys", "values")):
        yield f"an export by {export} of {part}", _in_call, (export, part)
