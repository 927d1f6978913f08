"""A replicated class of one's own."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import raftd


@raftd.storable
@dataclass
class Payment:
    """The caller gives the time, because a replicated method must not read a clock."""

    purpose: str
    amount: Decimal
    at: datetime


class NotEnoughMoney(Exception):
    """The balance is lower than the amount."""


class Account(raftd.Replicated):
    """A balance, and the last payment for each purpose."""

    def __init__(self) -> None:
        self.balance = Decimal(0)
        self.payments = raftd.ReplicatedDict[Payment]()

    @raftd.replicated
    def deposit(self, amount: Decimal) -> Decimal:
        """Add to the balance, and return it."""
        self.balance += amount
        return self.balance

    @raftd.replicated
    def pay(self, payment: Payment) -> Decimal:
        """Take from the balance, and return it. If this raises, neither attribute changes."""
        self.payments[payment.purpose] = payment
        self.balance -= payment.amount
        if self.balance < 0:
            raise NotEnoughMoney(f"{-self.balance} are missing")
        return self.balance
