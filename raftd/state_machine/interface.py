"""The interface between raftd and a replicated state machine.

A state machine applies committed commands in log order, on every member, and must produce the same
result everywhere: it reads no clock (``ApplyContext.log_time_ms`` is the cluster's), draws no
random numbers, and depends only on its own earlier writes. Its records live in the node's
store under keys of its own choosing; snapshots, restarts and deduplication are raftd's work.

``StateMachine`` is a protocol with default methods: a subclass has to write ``apply`` and ``query``
only. raftd-machine(7) explains the rest, with an example that a test runs.
"""

import hashlib
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from raftd.storage.cluster_settings import ClusterSettings

POSITIONS_SKIPPED: Final = 10**12
"""Only data that was restored or recovered has log indexes above this one: a new timeline continues
at the clock in microseconds, and release 0.1b skipped this many indexes."""


class CommandRefused(Exception):
    """A command or query that the machine refuses; the client receives the text.

    For commands this is a result like any other: it must follow from the command and the state
    alone, and be raised before the first write of that command.

    Attributes:
        reason: A short code for programs; clients get it as ``AdminError.details["reason"]``.
    """

    reason = ""

    def __init__(self, *args: object, reason: str = "") -> None:
        super().__init__(*args)
        self.reason = reason or self.reason


class CannotApply(Exception):
    """This member's code does not understand a committed command; the text says what it needs.

    A refusal would be recorded as the command's result, though other members carry it out. So the
    node stops instead, and applies the command when it is started with newer code.
    """


class HistoryCompacted(Exception):
    """Changes from ``wanted`` on are not kept; ``first`` is the oldest number from which all are.

    Also raised for the number of a change that was lost when a backup was restored.
    """

    def __init__(self, wanted: int, first: int, *, replaced: bool = False) -> None:
        why = "belong to data that a restored backup replaced" if replaced else "are no longer kept"
        super().__init__(
            f"changes from {wanted} on {why}; the oldest that can be followed is {first}: read the"
            f" present state, then follow from {first} or later"
        )
        self.wanted = wanted
        self.first = first


class HistoryAhead(Exception):
    """Changes from ``wanted`` on were asked for, but the newest one is ``last``."""

    def __init__(self, wanted: int, last: int) -> None:
        super().__init__(
            f"changes from {wanted} on were asked for, but the newest is {last}: the position"
            f" belongs to other data; read the present state, then follow from {last + 1}"
        )
        self.wanted = wanted
        self.first = last + 1


class MachineError(Exception):
    """The state machine broke its rules; the node must stop before it diverges from the others."""


class Reader(Protocol):
    """The machine's records as of the last applied entry; a command also sees its own writes."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None."""

    def scan(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int = 0, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with keys in ``[start, end)`` in order; ``limit`` 0: all."""


class ApplyContext(Reader, Protocol):
    """The machine's records, and the position in the log of the entry being applied.

    Attributes:
        index, term: The index and term of the entry.
        restored_index: In ``restored``: the index at which the restored data ends.
        settings: The cluster's settings as of this entry.
    """

    index: int
    term: int
    restored_index: int
    settings: ClusterSettings

    @property
    def log_time_ms(self) -> int:
        """The cluster's clock in milliseconds; the same on every member.

        Rely on differences only: it starts near Unix time or at 0, and does not count the time
        without a leader. It advances about once a minute, and never decreases.
        """

    def index_older_than(self, age_ms: int) -> int:
        """Return an index up to which all entries are older than ``age_ms``; 0: none surely is."""

    def put(self, key: bytes, value: bytes) -> None:
        """Set ``key`` to ``value``."""

    def put_once(self, key: bytes, value: bytes) -> None:
        """A former name of `put`."""

    def delete(self, key: bytes) -> None:
        """Remove ``key``; nothing happens if it is absent."""

    def delete_range(self, start: bytes, end: bytes) -> None:
        """Remove every key in ``[start, end)``, at a cost that does not grow with their number."""


@dataclass(frozen=True, slots=True)
class ChangePage:
    """A page of a machine's history, encoded for a watcher.

    Attributes:
        data: The changes, in the machine's own encoding, with the position that they reach.
        next: The number at which the next page starts.
        more: More changes are available.
        empty: No change in this page matches the watcher's request.
    """

    data: bytes
    next: int
    more: bool
    empty: bool = False


class StateMachine(Protocol):
    """A deterministic state machine. All methods run on the node's one thread.

    Subclasses have to write ``apply`` and ``query``; the defaults of the other methods suit a
    machine that keeps nothing in memory, buffers no writes and has no history.
    """

    name: str

    def open(self, reader: Reader) -> None:
        """Load the machine's in-memory state, at start and after a snapshot was installed."""
        return

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Carry out one command and return the client's result.

        Raises:
            CommandRefused: The command is refused. Raise it before the first write.
        """

    def finish(self, context: ApplyContext) -> None:
        """Write any buffered changes; called after one command, or after several.

        Nothing that a later command can observe may depend on when it is called.
        """
        return

    def features(self) -> Iterable[str]:
        """Return the names of the features that this code supports, such as its commands."""
        return ()

    def lacks(self, command: bytes, features: frozenset[str]) -> str:
        """Return the feature that ``command`` needs and ``features`` lacks; empty if none.

        A command that some member could not apply is refused before it is proposed.
        """
        return ""

    def cluster_version_needed(self, command: bytes) -> int:
        """Return the lowest cluster version at which ``command`` may be proposed."""
        return 1

    def advance(self, context: ApplyContext) -> None:
        """Remove expired data; called when the cluster's clock or settings have changed."""
        return

    def frees_space(self, command: bytes) -> bool:
        """Return whether ``command`` only removes data: it is accepted while the disk is full."""
        return False

    def recorded(self, command: bytes) -> str:
        """Return the name under which ``command`` and its client are logged; empty: no log line."""
        return ""

    def make_room(self, context: ApplyContext) -> None:
        """Free disk space by removing expendable data, such as the history kept for watchers.

        Called on every member at the same entry, while the disks of the cluster are full.
        """
        return

    def restored(self, context: ApplyContext) -> None:
        """Skip the numbers of lost changes; called after a restore or a recovery.

        Clients may remember such numbers, revisions for example, so they must not be reused. Log
        indexes are safe already: ``context.index`` is above every earlier one.
        """
        return

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Answer a read.

        Raises:
            CommandRefused: The request is not understood.
        """

    def changes(self, reader: Reader, request: bytes, start: int) -> ChangePage:
        """Return the changes that ``request`` watches, from number ``start`` on.

        Args:
            reader: The machine's records.
            request: The watcher's request, in the machine's own encoding.
            start: ``next`` of the page before; -1 for the first.

        Raises:
            HistoryCompacted: They are no longer kept.
            HistoryAhead: ``start`` is beyond the next change.
            CommandRefused: The machine has no history, or does not understand the request.
        """
        raise CommandRefused(f"the state machine {self.name!r} has no history to follow")

    def digest(self, reader: Reader) -> bytes:
        """Return a hash of the whole state, equal on members that applied the same entries.

        Reads everything; for tests and offline checks.
        """
        return digest_of(reader.scan())


def digest_of(records: Iterable[tuple[bytes, bytes]]) -> bytes:
    digest = hashlib.sha256()
    for key, value in records:
        digest.update(b"%d %d " % (len(key), len(value)) + key + value)
    return digest.digest()


class LeaseHolder(StateMachine):
    """A state machine with leases, which expire with their keys unless a client renews them.

    Attributes:
        leases: The TTL of each lease in seconds, by id. Only the leader tracks the time left.
        changed_leases: Leases that were granted or have ended. The applier reads and clears the
            set after each command.
        revoking: Leases that have lost some of their keys to a revocation in several steps. From
            cluster version 3 on each step also counts as a change. Below it this is not stored,
            and lacks those whose steps were applied before the state was opened.
    """

    leases: Mapping[int, int]
    changed_leases: set[int]
    revoking: Container[int] = ()

    def sees_lease(self, lease: int, scope: bytes) -> bool:
        """Return whether a lease exists for a client with this ``scope``; empty: any client."""
        return lease in self.leases

    def end_lease(self, lease: int, term: int) -> bytes:
        """Return the command that ends a lease, and is refused if its entry has another term.

        A proposal may be passed on to a later leader, which has given every lease new time.
        """
        raise NotImplementedError

    def count_keys(self, reader: Reader, lease: int, limit: int) -> int:
        """Return the number of keys that end with a lease, up to ``limit``."""
        raise NotImplementedError


class BufferedStateMachine(StateMachine):
    """A built-in state machine, whose `finish` is called only when the state is saved.

    Its buffered changes would be lost if it were opened again, so a failure in it stops the node.
    """
