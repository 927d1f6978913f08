"""The append messages that are in flight to one follower."""

from __future__ import annotations

from collections import deque

from raft.errors import InvariantViolation


class Inflights:
    """A window of append messages, each known by the index of its last entry.

    An answer for an index frees every message up to it. The window is full when either bound is
    reached; the message that reaches the bound by bytes may go beyond it, so that one large
    message can always be sent.

    Attributes:
        cap: How many messages may be in flight; change it by `set_cap()`.
        max_bytes: How many bytes of entries may be in flight; 0: no limit.
        bytes: How many bytes of entries are in flight.
        filled: The cached result of `full()`, which a leader checks very often.
    """

    def __init__(self, cap: int, max_bytes: int = 0) -> None:
        self.cap = cap
        self.max_bytes = max_bytes
        self.bytes = 0
        self._messages: deque[tuple[int, int]] = deque()
        self.filled = self.full()

    @classmethod
    def new(cls, cap: int) -> Inflights:
        """Return `Inflights(cap)`."""
        return cls(cap)

    @property
    def count(self) -> int:
        """How many messages are in flight."""
        return len(self._messages)

    def full(self) -> bool:
        """Return whether no further message may be sent."""
        return len(self._messages) >= self.cap or self.bytes >= self.max_bytes > 0

    def set_cap(self, cap: int, max_bytes: int | None = None) -> None:
        """Change the limits; None keeps `max_bytes`. Messages in flight are not affected."""
        self.cap = cap
        if max_bytes is not None:
            self.max_bytes = max_bytes
        self.filled = self.full()

    def add(self, index: int, bytes: int = 0) -> None:
        """Add a message whose last entry is at `index`, with `bytes` bytes of entries.

        Raises:
            InvariantViolation: The window is full, or a message in it has a higher index.
        """
        messages = self._messages
        if self.filled:
            raise InvariantViolation(
                "a message was sent beyond a full window",
                {
                    "index": index,
                    "count": len(messages),
                    "cap": self.cap,
                    "bytes": self.bytes,
                    "max_bytes": self.max_bytes,
                },
            )
        if messages and messages[-1][0] > index:
            raise InvariantViolation(
                "a message was sent after a later one", {"index": index, "last": messages[-1][0]}
            )
        messages.append((index, bytes))
        self.bytes += bytes
        self.filled = self.full()

    def free_to(self, index: int) -> None:
        """Free every message whose last entry is at or below `index`."""
        messages = self._messages
        while messages and messages[0][0] <= index:
            self.bytes -= messages.popleft()[1]
        if self.filled:
            self.filled = self.full()

    def free_first_one(self) -> None:
        """Free the oldest message, if there is one: it may have been lost."""
        if self._messages:
            self.bytes -= self._messages.popleft()[1]
            self.filled = self.full()

    def reset(self) -> None:
        """Free all messages."""
        self._messages.clear()
        self.bytes = 0
        self.filled = self.full()
