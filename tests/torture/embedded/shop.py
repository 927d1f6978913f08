"""An object with everyday types, classes of its own, and state in private attributes."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import NamedTuple
from uuid import UUID

import raftd


@raftd.storable
class Stage(enum.Enum):
    PLACED = 1
    PAID = 2


@raftd.storable
class PurchaseLine(NamedTuple):
    article: bytes
    price: Decimal


@raftd.storable
@dataclass
class Purchase:
    customer: UUID
    placed: datetime
    lines: list
    stage: Stage = Stage.PLACED


@raftd.storable
@dataclass
class Till:
    total: Decimal = Decimal(0)
    days: dict = field(default_factory=dict)


class Sale(raftd.Replicated):
    def __init__(self, ends):
        self.ends = ends
        self._visitors = 0

    def visit(self):
        self._visitors += 1
        return self._visitors


class Shop(raftd.Replicated):
    def __init__(self):
        self.position = 0
        self.journal = raftd.ReplicatedDict()
        self.purchases = raftd.ReplicatedDict()
        self.customers = set()
        self.sale = Sale(date(2030, 1, 1))
        self._till = Till()
        self.__paid = 0

    def _enter(self, call):
        self.position += 1
        self.journal[str(self.position)] = call
        return self.position

    @raftd.replicated
    def place(self, call, number, purchase):
        self.purchases[number] = purchase
        self.customers.add(purchase.customer)
        return [self._enter(call), self.purchases[number], frozenset(self.customers)]

    @raftd.replicated
    def pay(self, call, number, delay, limit):
        """Fail only after changes inside other objects, which must then be undone."""
        before = self.position
        self._enter(call)
        self.__paid += 1
        if number not in self.purchases:
            raise KeyError(before, number)
        purchase = self.purchases[number]
        amount, day = sum(line.price for line in purchase.lines), (purchase.placed + delay).date()
        purchase.stage = Stage.PAID
        self._till.total += amount
        self._till.days[day] = self._till.days.get(day, 0) + amount
        if amount > limit:
            raise ValueError(before, amount, day)
        return [self.position, self._till, self.__paid]

    @raftd.replicated
    def cancel(self, call, number):
        if (purchase := self.purchases.pop(number, None)) is not None:
            self.customers.discard(purchase.customer)
        return [self._enter(call), purchase]

    @raftd.replicated
    def visit(self, call, extension):
        if extension:
            self.sale = Sale(self.sale.ends + extension)
        return [self._enter(call), self.sale.visit(), self.sale.ends]

    @raftd.replicated
    def spoil(self, call):
        self._enter(call)
        self._till.total += 1
        self.customers.add(object())

    @raftd.readonly
    def look(self, call, number):
        return [self.position, self.purchases.get(number), self._till.total, self.__paid]

    @raftd.readonly
    def state(self):
        private = [self.sale._visitors, self._till, self.__paid]
        state = [sorted(self.purchases.items()), sorted(self.customers), self.sale.ends, private]
        return [[self.journal[str(n + 1)] for n in range(self.position)], repr(state)]


make = Shop


def draw(rng):
    number, days = str(rng.randrange(8)), timedelta(days=rng.randrange(3), microseconds=1)
    placed = datetime(2030, 1, rng.randint(1, 3), 23, 59, tzinfo=rng.choice((UTC, None)))
    prices = [Decimal(rng.randrange(5000)).scaleb(-2) for _ in range(rng.randint(1, 3))]
    lines = [PurchaseLine(rng.randbytes(3), price) for price in prices]
    calls = [
        (4, "place", number, Purchase(UUID(int=rng.randrange(5)), placed, lines)),
        (5, "pay", number, days, Decimal("60.00")),
        (1, "cancel", number),
        (2, "visit", days if rng.random() < 0.3 else None),
        (0.5, "spoil"),
        (4, "look", number),
    ]
    return rng.choices(calls, [weight for weight, *_ in calls])[0][1:]
