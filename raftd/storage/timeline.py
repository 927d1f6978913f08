"""The timeline of a store: which restore or recovery its log continues.

Each restore and each recovery begins a new timeline, with a random id and with indexes, revisions
and terms above all earlier ones. The offline command only marks the data as *pending*; the members
agree on the timeline at their first start (`raftd.snapshot.timeline`). A cluster that was never
restored has none.
"""

import json
from dataclasses import asdict, dataclass, replace
from typing import Final, Self

from raftd.storage import keys
from raftd.storage.identity import SIDE_IDENTITY, Identity
from raftd.storage.kvstore import UNREADABLE, Batch, ColumnFamily, CorruptionError, KeyValueStore
from raftwire.limits import NUMBER_MAX

_KEY: Final = b"timeline"
_FIRST_FORMAT: Final = 2
"""The first data format that supports timelines."""

Ballot = tuple[int, int]
"""A Paxos ballot: the round, and the node that leads it."""

NO_BALLOT: Final[Ballot] = (0, 0)


@dataclass(frozen=True, slots=True)
class Timeline:
    """One history of a restored or recovered cluster."""

    id: str  # 16 random bytes, hexadecimal.
    index: int  # Its log continues after this index.
    term: int  # Its elections continue after this term.
    begun_ms: int  # Unix time in milliseconds.
    # The members that agreed on it, each with the creation time of its data.
    founders: tuple[tuple[int, int], ...]

    def __post_init__(self) -> None:
        if len(bytes.fromhex(self.id)) != 16:
            raise ValueError(f"a timeline id has 16 bytes: {self.id[:64]!r}")
        if not (0 < self.index <= NUMBER_MAX and 0 < self.term <= NUMBER_MAX):
            raise ValueError("the index and the term of a timeline are 1 to 2^53-1")


@dataclass(frozen=True, slots=True)
class TimelineState:
    """This node's state in the agreement on a timeline."""

    # Equal on nodes that were restored from the same file with the same options; hexadecimal.
    origin: str
    above: int = 0  # The operator's lower bound for the new indexes and terms.
    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT  # The ballot in which ``timeline`` was accepted.
    timeline: Timeline | None = None
    begun: bool = False  # Whether the log continues ``timeline``.

    def encode(self) -> bytes:
        """Return the state as JSON, for the disk and for other members."""
        return json.dumps(asdict(self), sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parse the output of ``encode``; raise ValueError if it is invalid."""
        try:
            values = json.loads(data)
            found = values["timeline"]
            timeline = found and Timeline(
                str(found["id"]),
                int(found["index"]),
                int(found["term"]),
                int(found["begun_ms"]),
                tuple(map(_pair, found["founders"])),
            )
            return cls(
                bytes.fromhex(values["origin"]).hex(),
                int(values["above"]),
                _pair(values["promised"]),
                _pair(values["accepted"]),
                timeline or None,
                bool(timeline and values["begun"]),
            )
        except UNREADABLE as error:
            raise ValueError(f"the timeline cannot be read ({error})") from error


def _pair(values: list[int]) -> tuple[int, int]:
    first, second = values
    return int(first), int(second)


def load_timeline(kv: KeyValueStore) -> TimelineState | None:
    """Return the timeline of a store; None if it has none."""
    sealed = kv.get(ColumnFamily.META, _KEY)
    if sealed is None:
        return None
    try:
        return TimelineState.decode(keys.unseal(sealed, "the timeline"))
    except ValueError as error:
        raise CorruptionError(str(error)) from error


def put_timeline(batch: Batch, state: TimelineState) -> None:
    """Put a store's timeline into ``batch``."""
    batch.put(ColumnFamily.META, _KEY, keys.seal(state.encode()))


def save_timeline(kv: KeyValueStore, state: TimelineState) -> None:
    """Store a timeline durably. Blocks."""
    batch = kv.new_batch()
    put_timeline(batch, state)
    kv.write(batch)
    kv.sync()


def bar_earlier_releases(kv: KeyValueStore, identity: Identity) -> None:
    """Write identity.json so that releases without timelines refuse the store.

    They would start on the pending data and reuse indexes of the lost history. The node rewrites
    the file once its timeline has begun.
    """
    barred = replace(identity, format=max(identity.format, _FIRST_FORMAT))
    kv.side_write(SIDE_IDENTITY, barred.encode())
