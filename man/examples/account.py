"""A replicated class of one's own."""

import raftd


class NotEnoughMoney(Exception):
    """The balance is lower than the amount."""


class Account(raftd.Replicated):
    """A balance, and the amount of each payment by its purpose."""

    def __init__(self) -> None:
        self.balance = 0
        self.payments = raftd.ReplicatedDict[int]()

    @raftd.replicated
    def deposit(self, amount: int) -> int:
        """Add to the balance, and return it."""
        self.balance += amount
        return self.balance

    @raftd.replicated
    def pay(self, purpose: str, amount: int) -> int:
        """Take from the balance, and return it. If this raises, neither attribute changes."""
        self.payments[purpose] = amount
        self.balance -= amount
        if self.balance < 0:
            raise NotEnoughMoney(f"{-self.balance} are missing")
        return self.balance
