"""State that begins in the body of a class is kept, or a refusal or a warning names it."""

import pytest

from raftd.objects.state import private
from tests.objects.changes.cluster import Cluster, Program, Refused

pytestmark = pytest.mark.usefixtures("declared")

COUNTER = """
import raftd
class Shop({base}):
    __n = {value}
    def count(self): self.__n += {step}; return self.__n
class Root({root}):
    def __init__(self): super().__init__(); {init}
    @raftd.replicated
    def add(self): return {target}.count()
"""
OWNERS = {
    "base": {"base": "raftd.Replicated", "root": "Shop", "init": "", "target": "self"},
    "mixin": {"base": "", "root": "Shop, raftd.ReplicatedDict", "init": "", "target": "self"},
    "nested": {
        "base": "raftd.Replicated",
        "root": "raftd.Replicated",
        "init": "self.a = Shop()",
        "target": "self.a",
    },
}


def deploy(cluster, source):
    for node in cluster.nodes:
        node.start(Program(source), node.checkpoint())
        cluster.catch_up(node)
        cluster.prepare(node)


@pytest.mark.sample(7)
@pytest.mark.parametrize("owner", OWNERS)
@pytest.mark.parametrize(("value", "step"), [(0, 1), ("", "a"), ([], [1])])
@pytest.mark.parametrize("start", ["__n =", "def __init__(self): super().__init__(); self.__n ="])
def test_a_rename_does_not_reset_a_mangled_value_of_the_class(owner, value, step, start):
    source = COUNTER.format(value=repr(value), step=repr(step), **OWNERS[owner])
    cluster, renamed = Cluster(source), source.replace("Shop", "Store").replace("__n =", start)
    cluster.call(cluster.nodes[0], "add")
    node = cluster.nodes[0]
    disk = node.checkpoint()
    with pytest.raises(Refused, match=r"write self\._Shop__n"):
        node.start(Program(renamed), disk)
    node.start(Program(renamed.replace("__n", "_Shop__n")), disk)
    cluster.catch_up(node)
    assert cluster.call(node, "add") == step * 2


@pytest.mark.parametrize("owner", OWNERS)
def test_a_mangled_constant_does_not_prevent_a_rename(owner):
    source = COUNTER.format(value=7, step=0, **OWNERS[owner]).replace("+=", "+")
    cluster = Cluster(source)
    cluster.call(cluster.nodes[0], "add")
    deploy(cluster, source.replace("Shop", "Store"))
    assert cluster.call(cluster.nodes[0], "add") == 7


def test_a_rename_before_the_schemas_does_not_prevent_a_start():
    source = COUNTER.format(value=0, step=1, **OWNERS["base"])
    cluster = Cluster(source, 3)
    cluster.call(cluster.nodes[0], "add")
    deploy(cluster, source.replace("Shop", "Store"))
    assert cluster.call(cluster.nodes[0], "add") == 1


CART = """
import dataclasses, raftd
@raftd.storable
@dataclasses.dataclass
class Sum:
    total: int = 0
    def append(self, item): self.total += item
class Log(raftd.ReplicatedQueue):
    def append(self, item): self.put(item)
class Cart(raftd.Replicated):
    {name} = {value}
    {hook}
    def __init__(self, *first):
        self._put = lambda item: self.put(item)
        for item in first: self.put(item)
    def put(self, item): self.{name}[0].append(item)
    @raftd.replicated
    def add(self, item): self.put(item)
class Root(raftd.Replicated):
    def __init__(self): self.cart = Cart()
    @raftd.replicated
    def run(self): {route}
"""


@pytest.mark.sample(8)
@pytest.mark.parametrize("name", ["lines", "_lines"])
@pytest.mark.parametrize(
    "value", ["[[]]", "{0: []}", "[Sum()]", "([],)", "(Sum(),)", "(bytearray(),)", "(Log(),)"]
)
@pytest.mark.parametrize(
    "hook", ["", "def __getattribute__(*a): return object.__getattribute__(*a)"]
)
@pytest.mark.parametrize(
    "route",
    [
        "self.cart.add(1)",
        "self.cart._put(1)",
        "self.cart = Cart(1)",
        "self.cart = Cart(); self.cart.put(1)",
        "self.cart = Cart(); self.cart.add(1)",
    ],
)
def test_a_change_in_a_container_of_the_class_is_stored_or_named(name, value, hook, route, caplog):
    private.warn_of_class_value.cache_clear()
    cluster = Cluster(CART.format(name=name, value=value, hook=hook, route=route))
    cluster.call(cluster.nodes[0], "run")
    is_stored = cluster.nodes[0].machine.state.row_of("cart", name) is not None
    assert is_stored != (f"Cart.{name} " in caplog.text)


@pytest.mark.parametrize("value", ["((1, 'a'), None)", "(int, len)", "(frozenset('a'), b'')"])
def test_a_tuple_of_constants_is_not_named(value, caplog):
    private.warn_of_class_value.cache_clear()
    cluster = Cluster(CART.format(name="lines", value=value, hook="", route="self.cart.lines"))
    cluster.call(cluster.nodes[0], "run")
    assert "Cart.lines" not in caplog.text


SHOP = """
import raftd
class Stock(raftd.Replicated):
    @raftd.replicated
    def add(self, item): self.last = item
class Root(raftd.Replicated{options}):
    {body}
"""


@pytest.mark.sample(18)
@pytest.mark.parametrize("kind", ["raftd.ReplicatedCounter", "raftd.ReplicatedSet", "Stock"])
@pytest.mark.parametrize(
    ("body", "path"),
    [
        ("stock = NEW", "stock"),
        ("_stock = NEW", "_stock"),
        ("stock = {'eu': NEW}", "stock"),
        ("def __init__(self): self.stock = NEW", "stock"),
        ("def __init__(self): self._stock = NEW", "_stock"),
        ("def __init__(self): self._stock = [NEW, NEW]", "_stock"),
        ("def __init__(self): self.a = Stock(); self.a._stock = (NEW,)", "a._stock"),
    ],
)
def test_a_nested_object_belongs_to_the_node_or_is_named(kind, body, path, caplog):
    cluster = Cluster(SHOP.format(options="", body=body.replace("NEW", f"{kind}()")))
    is_replicated = path in cluster.nodes[0].machine.state.objects
    assert is_replicated != (f"Root.{path} holds" in caplog.text)


@pytest.mark.parametrize(
    ("options", "body"),
    [
        (", local=['_stock']", "_stock = Stock()"),
        ("", "def __init__(self): self.a = Stock(); self.a._owner = self; self._all = [self.a]"),
    ],
)
def test_a_local_object_or_a_reference_is_not_named(options, body, caplog):
    Cluster(SHOP.format(options=options, body=body))
    assert " holds" not in caplog.text


REBUILT = """
class Point: __slots__ = ("x",)
class Column: source = Point.x
class Plain: pass
Rebuilt = type("Rebuilt", (), dict(vars(Plain)))
"""


@pytest.mark.parametrize("kind", ["Column", "Rebuilt"])
@pytest.mark.parametrize(
    "body", ["parts = (NEW,)", "parts = [NEW]", "def __init__(self): self._part = NEW"]
)
def test_a_descriptor_of_another_class_does_not_prevent_a_start(kind, body):
    body = body.replace("NEW", f"{kind}()") + "\n    add = Stock.add"
    cluster = Cluster(REBUILT + SHOP.format(options="", body=body))
    cluster.call(cluster.nodes[0], "add", "nail")
    assert [node.root.last for node in cluster.nodes] == ["nail"] * 3
