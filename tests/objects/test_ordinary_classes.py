"""Classes as programmers write them: with hooks, hashes and exceptions of their own."""

import collections
import dataclasses
import enum
import pickle
from decimal import Decimal

import pydantic
import pytest

import raftd

pytestmark = pytest.mark.usefixtures("declared")


class Box(raftd.Replicated):
    def __init__(self):
        self.value = None
        self.items = raftd.ReplicatedDict()

    @raftd.replicated
    def run(self, code):
        exec(code, globals(), {"self": self})


class Undeclared(enum.StrEnum):
    A = "a"


class Status(enum.IntEnum):
    OK = 200

    @classmethod
    def _missing_(cls, value):
        made = int.__new__(cls, value)
        made._name_, made._value_ = f"UNKNOWN_{value}", value
        return made


class FrozenDict(dict):
    def __hash__(self):
        return hash(tuple(self.items()))


@dataclasses.dataclass(frozen=True)
class Tag:
    kind: Undeclared

    def __hash__(self):
        return hash(self.kind.value)


class Wrapper:
    def __init__(self, kind):
        self.kind, self.text = kind, kind.value


class Person(pydantic.BaseModel):
    age: int


@pytest.mark.parametrize("target", ["self.value", "self.items['key']"])
@pytest.mark.parametrize(
    "value",
    [
        "Status(599)",
        "Wrapper(Undeclared.A)",
        "{Tag(Undeclared.A)}",
        "{(1, Tag(Undeclared.A)): 1}",
        "{FrozenDict(a=1): 1}",
    ],
)
def test_a_value_that_could_not_be_read_back_is_refused(member, target, value):
    raftd.storable(Status)
    raftd.storable(Tag)
    raftd.storable(Wrapper, encode=lambda wrapper: wrapper.kind, decode=Wrapper)
    one = member(Box)
    with pytest.raises(TypeError, match=r"Box\.(value|items)"):
        one.call("run", f"{target} = {value}")
    one.restarted().call("run", "assert self.value is None and not self.items")


def test_a_set_holds_equal_records_once(member):
    @raftd.storable
    @dataclasses.dataclass(frozen=True)
    class Money:
        amount: Decimal
        note: str = dataclasses.field(default="", compare=False)

    @raftd.storable
    class Price(pydantic.BaseModel, frozen=True):
        money: Money
        count: int = 1

    one, two = Money(Decimal("1.0")), Money(Decimal(2))
    items = [one, Money(Decimal("1.00")), Money(Decimal(1), "tip"), two, (one, 1), (one, 1.0)]
    items += [Price(money=one), Price(money=one, count=1), Price(money=one, count=2)]
    stored, plain = member(raftd.ReplicatedSet), set()
    for item in items:
        assert stored.restarted().call("add", item) == (item not in plain)
        plain.add(item)
    assert stored.root == plain


def test_a_record_stays_in_a_set_when_its_class_gains_a_field(member):
    def version(*more):
        fields = [("name", str), *more]
        return raftd.storable(dataclasses.make_dataclass("Guest", fields, frozen=True))

    old, stored = version(), member(raftd.ReplicatedSet)
    stored.call("add", old("Ada"))
    new = version(("visits", int, 0))
    assert new("Ada") in stored.restarted().root
    assert new("Ada", 1) not in stored.root


def test_hooks_store_a_deque(member):
    raftd.storable(
        collections.deque,
        encode=lambda items: [list(items), items.maxlen],
        decode=lambda data: collections.deque(*data),
    )
    one = member(Box)
    one.call("run", "self.value = collections.deque([1, 2], maxlen=2)")
    one.restarted().call("run", "self.value.append(3)")
    assert one.root.value == collections.deque([2, 3])


def test_a_class_with_its_own_getattr_has_its_private_attributes(member):
    class Settings(Box):
        def __init__(self):
            self._values = {"level": 1}

        def __getattr__(self, name):
            if name.startswith("_") or name not in self._values:
                raise AttributeError(name)
            return self._values[name]

    one = member(Settings)
    one.call("run", "self._values['level'] += self.level")
    assert one.root.level == one.restarted().root.level == 2


def test_an_os_error_keeps_its_file_name(member):
    with pytest.raises(FileNotFoundError, match=r"no such entry: 'a\.txt'$") as raised:
        member(Box).call("run", "raise FileNotFoundError(2, 'no such entry', 'a.txt')")
    assert raised.value.filename == "a.txt"


def test_a_validation_error_is_a_value_error(member):
    with pytest.raises(ValueError, match="ValidationError: 1 validation error") as raised:
        member(Box).call("run", "Person(age='old')")
    assert isinstance(raised.value, raftd.MethodFailed)
    assert str(pickle.loads(pickle.dumps(raised.value))) == str(raised.value)
