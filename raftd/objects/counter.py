"""A replicated counter."""

from raftd.objects.replicated import Replicated, replicated


class ReplicatedCounter(Replicated):
    """A number that all members share: ``value``."""

    def __init__(self) -> None:
        self.value = 0

    @replicated
    def add(self, amount: int = 1) -> int:
        """Add ``amount``, and return the new value."""
        self.value += amount
        return self.value
