"""Unchanged hooks may fail on one host, as when a file is missing there."""

from decimal import localcontext

import pytest

from raftd.objects.apply.queries import READ
from raftd.objects.format.calls import initialize_command
from tests.objects.changes import hashed_defaults, odd_hooks, outages
from tests.objects.changes.cluster import Cluster, Program, Refused

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
import raftd
from collections import deque
from fractions import Fraction

def hook(name, convert):
    def run(value):
        if name == {failing!r}:
            raise FileNotFoundError("rates.csv")
        return convert(value)
    return run

raftd.storable(deque, name="Box", encode=list, decode=deque)
raftd.storable(Fraction, encode=hook("encode", str), decode=hook("decode", Fraction))

class Root(raftd.Replicated):
    @raftd.replicated
    def put(self, number):
        self.rate = number and {value}
"""


@pytest.mark.parametrize("value", ["Fraction(1, 3)", "deque([Fraction(1, 3)])"])
@pytest.mark.parametrize("last", [3, 0], ids=["stored", "replaced"])
@pytest.mark.parametrize("hook", ["encode", "decode"])
def test_the_refusal_does_not_claim_that_they_have_changed(hook, last, value):
    working = _SOURCE.format(failing="", value=value)
    cluster = Cluster(working)
    node = cluster.nodes[0]
    for number in (2, last):
        cluster.call(node, "put", number)
    saved = node.checkpoint()
    with pytest.raises(Refused, match=r"raises .*rates\.csv.*before start\(\); if they have"):
        node.start(Program(_SOURCE.format(failing=hook, value=value)), saved)
    node.start(Program(working), saved)
    assert repr(node.root.rate) == (value if last else "0")


@pytest.mark.parametrize(
    ("run", "arguments"), [pytest.param(*trial, id=name) for name, *trial in outages.trials()]
)
@pytest.mark.sample(4)
def test_no_call_is_skipped(run, arguments):
    run(*arguments)


@pytest.mark.parametrize(
    ("run", "form"), [pytest.param(*trial, id=name) for name, *trial in hashed_defaults.trials()]
)
@pytest.mark.sample(3)
def test_a_default_that_a_member_cannot_hash_does_no_harm(run, form):
    run(*form)


_REGISTRY = """
import raftd
from fractions import Fraction

raftd.storable(Fraction, encode=lambda rate: root.names[str(rate)], decode=Fraction)

class Root(raftd.Replicated):
    def __init__(self):
        global root
        root, self.names, self.rates = self, {"1/3": "1/3"}, raftd.ReplicatedDict()
    @raftd.replicated
    def put(self): self.rates["a"] = Fraction(1, 3)
    @raftd.replicated
    def forget(self): self.names.clear()
    @raftd.replicated
    def use(self): return self.rates["a"]
"""


@pytest.mark.parametrize("names", ["root.names", "vars(root)['names']"])
def test_an_encode_that_fails_because_of_replicated_data_stops_no_member(names):
    cluster = Cluster(_REGISTRY.replace("root.names", names))
    for method in "put", "forget":
        cluster.call(cluster.nodes[0], method)
    with pytest.raises(KeyError):
        cluster.call(cluster.nodes[0], "use")
    assert cluster.running() == cluster.nodes


@pytest.mark.parametrize(
    ("run", "arguments"), [pytest.param(*trial, id=name) for name, *trial in odd_hooks.trials()]
)
@pytest.mark.sample(9)
def test_trying_hooks_harms_neither_values_nor_members(run, arguments):
    run(*arguments)


_CARRYING = """
import dataclasses, enum, raftd
from collections import deque

if is_new := {is_new}:
    Level = raftd.storable(enum.Enum("Level", "LOW"))

@raftd.storable
@dataclasses.dataclass
class Job:
    if is_new:
        level: object = None

raftd.storable(deque, encode=lambda jobs: [job for job in jobs if [{use}]], decode=deque)

class Root(raftd.Replicated):
    @raftd.replicated
    def fill(self): self.jobs = deque([Job(Level.LOW)])
    @raftd.replicated
    def add(self): self.jobs.append(Job())
"""


@pytest.mark.parametrize("use", ["dataclasses.asdict(job)", "repr(vars(job))"])
def test_the_trial_is_not_the_methods_use_of_a_carried_field(use):
    cluster = Cluster(_CARRYING.format(is_new=True, use=use))
    first, _, last = cluster.nodes
    cluster.call(first, "fill")
    last.start(Program(_CARRYING.format(is_new=False, use=use)), last.checkpoint())
    cluster.call(first, "add")
    assert last.is_up, last.failure


_IN_REQUEST = """
import contextvars, raftd
from fractions import Fraction

tenant = contextvars.ContextVar("tenant")

def declare(): raftd.storable(Fraction, {hooks})

class Root(raftd.Replicated):
    @raftd.replicated
    def put(self, rate): self.rate = rate
    @raftd.readonly
    def show(self, rate): return str(rate)
"""
_ENCODE = "encode=lambda rate: tenant.get() and str(rate), decode=Fraction"
_DECODE = "encode=str, decode=lambda text: tenant.get() and Fraction(text)"
_IMPORT = (
    "encode=lambda rate: str(rate) if tenant.get(0) else __import__('absent'), decode=Fraction"
)


@pytest.mark.parametrize("is_recorded", [True, False])
@pytest.mark.parametrize("hooks", [_ENCODE, _DECODE, _IMPORT])
def test_an_argument_whose_hook_works_only_for_its_caller_is_not_proposed(hooks, is_recorded):
    cluster = Cluster(_IN_REQUEST.format(hooks=hooks) + "declare()" * is_recorded)
    node = cluster.nodes[0]
    module = node.program.enter()
    module.declare()
    module.tenant.set("a")
    with pytest.raises(Refused, match="code= of Fraction"):
        cluster.call(node, "put", module.Fraction(1, 3))


def test_the_argument_of_a_read_needs_no_encode_on_the_node():
    cluster = Cluster(_IN_REQUEST.format(hooks=_ENCODE) + "declare()")
    node = cluster.nodes[0]
    module = node.program.enter()
    token = module.tenant.set("a")
    request = READ + cluster.command(node, "show", module.Fraction(1, 3))
    module.tenant.reset(token)
    assert cluster.outcome(node, node.machine.query(None, request)) == "1/3"


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("fault", ["__import__('absent')", "bytes(2**60)"])
def test_an_argument_that_no_host_can_decode_is_not_proposed(fault, version):
    hooks = f"encode=str, decode=lambda text: Fraction(text) if tenant.get(0) else {fault}"
    cluster = Cluster(_IN_REQUEST.format(hooks=hooks) + "declare()", version)
    node = cluster.nodes[0]
    module = node.program.enter()
    module.tenant.set("a")
    with pytest.raises(Refused, match=r"absent|MemoryError"):
        cluster.call(node, "put", module.Fraction(1, 3))


_CURRENCIES = """
import raftd, threading
from collections import OrderedDict

lock, missing = threading.Lock(), ""

class Currency:
    known, digits = {}, 2
    def __new__(cls, code):
        if code not in cls.known:
            self = cls.known[code] = object.__new__(cls)
            self.code = code
            self.digits = root.digits[code]
        return cls.known[code]

def encode(currency):
    assert not lock.locked()
    if missing:
        __import__(missing)
    return OrderedDict(code=currency.code)

raftd.storable(Currency, encode=encode, decode=lambda data: Currency(data.pop("code")))

class Root(raftd.Replicated):
    def __init__(self):
        global root
        root, self.digits, self.named = self, {"JPY": 0}, raftd.ReplicatedDict()
        self.queued = raftd.ReplicatedQueue()
    @raftd.replicated
    def scale(self, currency): return currency.digits
    @raftd.replicated
    def fill(self): self.plain = self.named["a"] = Currency("JPY")
    @raftd.replicated
    def look(self):
        with lock:
            return self.named["a"].code
"""


def test_the_trial_leaves_no_half_made_value_in_a_cache_of_decode():
    cluster = Cluster(_CURRENCIES)
    node = cluster.nodes[0]
    assert cluster.call(node, "scale", node.program.enter().Currency("JPY")) == 0


def test_encode_does_not_run_under_a_lock_of_the_method():
    cluster = Cluster(_CURRENCIES)
    cluster.call(cluster.nodes[0], "fill")
    assert cluster.call(cluster.nodes[0], "look") == "JPY"


def test_a_value_that_fails_the_trial_keeps_the_data_that_decode_removes():
    cluster = Cluster(_CURRENCIES)
    first = cluster.nodes[0]
    cluster.call(first, "queued.put", first.program.enter().Currency("JPY"))
    cluster.nodes[1].program.module.missing = "absent"
    assert cluster.call(first, "queued.get").code == "JPY"
    assert cluster.running() == cluster.nodes


def test_an_untried_argument_that_is_not_stored_needs_no_module_of_encode():
    cluster = Cluster(_CURRENCIES.replace("lambda data:", "lambda data: root.digits and"))
    first = cluster.nodes[0]
    command = cluster.command(first, "scale", first.program.enter().Currency("JPY"))
    for node in cluster.nodes:
        node.program.module.missing = "absent"
    assert cluster.outcome(first, cluster.propose(first, command)) == 0


_LOST_TYPE = """
import enum, raftd
from collections import deque

class Alarm:
    def __init__(self, level, name=""): self.level = level

raftd.storable(Alarm, encode=lambda a: [a.level, a.level.name], decode=lambda data: Alarm(*data))
raftd.storable(deque, encode=list, decode=lambda alarms: deque(a for a in alarms if a.level))

class Root(raftd.Replicated):
    @raftd.replicated
    def report(self): return deque([Alarm(enum.IntEnum("Level", "LOW").LOW)])
"""


def test_a_value_that_a_method_has_made_need_not_be_encoded_twice():
    cluster = Cluster(_LOST_TYPE)
    assert cluster.call(cluster.nodes[0], "report")[0].level == 1


_SET_UP = """
import raftd
from fractions import Fraction

formats = {}
raftd.storable(Fraction, encode=lambda rate: formats["rate"](rate), decode=Fraction)

class Root(raftd.Replicated):
    @raftd.replicated
    def halve(self):
        formats["rate"] = str
        self.rate = getattr(self, "rate", Fraction(1)) / 2
        return str(self.rate)
"""


def test_a_call_in_which_encode_works_stops_no_member():
    cluster = Cluster(_SET_UP)
    for expected in "1/2", "1/4":
        assert cluster.call(cluster.nodes[0], "halve") == expected
        for node in cluster.nodes:
            node.program.module.formats.clear()
    assert cluster.running() == cluster.nodes


_NESTED = """
    @raftd.replicated
    def nest(self):
        formats["rate"] = str
        made = raftd.ReplicatedDict()
        made.set("a", {})
        formats.clear()
        self.made = made
formats = globals().get("formats", dict())
"""


@pytest.mark.parametrize(
    "source",
    [
        _LOST_TYPE + _NESTED.format("Alarm(enum.IntEnum('Level', 'LOW').LOW)"),
        _SET_UP + _NESTED.format("Fraction(1, 3)"),
    ],
    ids=["lost type", "set-up"],
)
def test_a_value_that_a_method_passes_to_a_new_object_stops_no_member(source):
    cluster = Cluster(source)
    with pytest.raises((AttributeError, KeyError)):
        cluster.call(cluster.nodes[0], "nest")
    assert cluster.running() == cluster.nodes


_OTHER_CLASS = """
    @raftd.replicated
    def drop(self):
        del self.rate, formats["rate"]
        return memoryview(b"a")
raftd.storable(memoryview, encode=memoryview.tobytes, decode=bytes)
"""


def test_a_decode_that_returns_another_class_starts_no_trials():
    cluster = Cluster(_SET_UP + _OTHER_CLASS)
    cluster.call(cluster.nodes[0], "halve")
    assert cluster.call(cluster.nodes[0], "drop") == b"a"


def test_initial_items_that_no_member_can_encode_are_not_proposed():
    cluster = Cluster(_SET_UP)
    items = '[{"$raftd":["class",["Fraction","1/3"]]}]'
    with pytest.raises(Refused, match="encode= of Fraction"):
        cluster.propose(cluster.nodes[0], initialize_command([["rates", "@list", items]]))


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("is_shape", [False, True])
def test_an_initial_value_that_no_member_can_hash_is_not_proposed(is_shape, version):
    cluster = Cluster(_LOST_TYPE, version)
    values = [["boxes", '{"$raftd":["set",[{"$raftd":["class",["deque",[]]]}]]}', None]]
    command = initialize_command([], shapes=values) if is_shape else initialize_command(values)
    with pytest.raises(Refused, match="a hash of deque"):
        cluster.propose(cluster.nodes[0], command)


_NESTED = """
import enum, raftd
raftd.storable(enum.Enum("Kind", "A"))
class Part(raftd.Replicated): pass
class Root(raftd.Replicated):
    def __init__(self): self.part = Part()
"""


def test_a_malformed_shape_does_not_prevent_a_start():
    row = '{"$raftd":["class",["X",{},{"$raftd":["defaults","{"]}]]}'
    cluster = Cluster(_NESTED)
    node = cluster.nodes[0]
    cluster.propose(node, initialize_command([], shapes=[["part.gone", row, None]]))
    node.start(Program(_NESTED), node.checkpoint())


_LIMIT = """
import dataclasses, raftd
from decimal import Decimal

class Money(Decimal): pass
raftd.storable(Money, {})

@raftd.storable
@dataclasses.dataclass
class Account:
    limit: Money = Money({})

Root = raftd.ReplicatedDict
"""


@pytest.mark.parametrize(
    "hooks",
    [
        "encode=lambda money: str(money.quantize(Decimal('0.01'))), decode=Money",
        "encode=str, decode=complex",
        "encode=lambda money: __import__('absent_library'), decode=Money",
    ],
)
def test_unchanged_hooks_start_with_another_default(hooks):
    node = Cluster(_LIMIT.format(hooks, 100_000)).nodes[0]
    with localcontext(prec=6):
        node.start(Program(_LIMIT.format(hooks, 200_000)), node.checkpoint())


def test_the_refusal_names_a_module_that_a_former_default_needs():
    source = _LIMIT.replace("Money({})", "dataclasses.field(default_factory=lambda: Money('NaN'))")
    hooks = "encode=lambda money: __import__({!r}) and str(money), decode=Money"
    node = Cluster(source.format(hooks.format("json"))).nodes[0]
    with pytest.raises(Refused, match=r"Account\.limit.*absent_library"):
        node.start(Program(source.format(hooks.format("absent_library"))), node.checkpoint())


_ZONES = """
import dataclasses, raftd

class Zone(str):
    def __init__(self, name): assert name in (HOST, "any")
raftd.storable(Zone, encode=str, decode=Zone)

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Place:
    zone: Zone = Zone(HOST)

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Job:
    place: Place = dataclasses.field(compare=False)

job, Root = Job(Place(Zone("any"))), raftd.ReplicatedSet
"""


def test_a_rejected_default_outside_the_keys_does_not_prevent_a_start():
    cluster = Cluster("HOST = 'eu'" + _ZONES)
    node = cluster.nodes[0]
    cluster.call(node, "add", node.program.enter().job)
    node.start(Program("HOST = 'us'" + _ZONES), node.checkpoint())
    assert cluster.call(node, "discard", node.program.enter().job)


def test_a_class_that_gets_no_schema_is_named(caplog):
    source = _LIMIT.format(
        "encode=lambda money: __import__('json') and str(money), decode=Money", 1
    )
    cluster = Cluster(source, 3)
    node = cluster.nodes[0]
    node.start(Program(source.replace("json", "absent_library")), node.checkpoint())
    cluster.raise_version(4)
    assert "members differ in Account, so it has no schema" in caplog.text
    assert "Account.limit cannot be stored" in caplog.text
    node.start(Program(source), node.checkpoint())
    cluster.prepare(node)
    assert "Account" in node.machine.state.schemas


@pytest.mark.sample(4)
@pytest.mark.parametrize("failure", ["__import__('absent_library')", "{}['key']", "object()"])
@pytest.mark.parametrize("is_older", [True, False])
def test_no_schema_replaces_a_default_that_cannot_be_encoded_yet(failure, is_older):
    working = _LIMIT.format("encode=lambda money: str(money), decode=Money", 7)
    cluster = Cluster(
        working.replace("limit: Money = Money(7)", "pass") if is_older else working, 3
    )
    node = cluster.nodes[0]
    cluster.call(node, "set", "a", node.program.enter().Account())
    for each in cluster.nodes:
        each.start(Program(working.replace("str(money)", failure)), each.checkpoint())
    cluster.raise_version(4)
    assert ("Account" in node.machine.state.schemas) != is_older
    for each in cluster.nodes:
        each.start(Program(working), each.checkpoint())
        cluster.prepare(each)
    assert "Account" in node.machine.state.schemas
    assert cluster.call(node, "pop", "a").limit == 7
