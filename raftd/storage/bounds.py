"""Detects lost data by recording the store's progress in a file beside the database.

A database that has lost its write-ahead log, or was replaced by an older copy, opens without an
error, and its node could vote twice. So a store that is behind its recorded bounds is refused.

The bounds are values that never decrease (term, vote, commit index, number of writes), and are
raised only after the value is durable: immediately for terms and votes, otherwise every
``BOUNDS_EVERY`` entries and at a clean stop. In between, the number of the newest WAL file still
reveals a missing WAL.
"""

from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from raft.eraftpb import HardState
from raftd.storage.data_dir import read_file
from raftd.storage.identity import IdentityError, MissingMeta, decode_json, encode_json
from raftd.storage.kvstore import UNUSABLE, CorruptionError, KeyValueStore, Position
from raftwire.errors import in_lines

SIDE_BOUNDS: Final = "bounds"

_NAMES: Final = {
    "term": "term",
    "commit": "commit index",
    "opens": "count of openings",
    "sequence": "write sequence",
    "wal": "write-ahead file",
}


@dataclass(frozen=True, slots=True)
class Bounds:
    """The minimum progress that a store must show when it is opened."""

    term: int = 0
    vote: int = 0
    commit: int = 0
    opens: int = 0
    sequence: int = 0
    wal: int = 0

    @property
    def position(self) -> Position:
        """How far the WAL must reach."""
        return Position(self.sequence, self.wal)


def bounds_of(hard_state: HardState, applied_index: int, opens: int, position: Position) -> Bounds:
    """Return the progress that these records of a store show."""
    commit = max(hard_state.commit, applied_index)
    return Bounds(hard_state.term, hard_state.vote, commit, opens, position.sequence, position.wal)


def load_bounds(kv: KeyValueStore, found: Bounds) -> Bounds:
    """Return the recorded bounds; raise IdentityError if ``found`` is behind them."""
    return checked_bounds(kv.side_read(SIDE_BOUNDS), found)


def checked_bounds(data: bytes | None, found: Bounds) -> Bounds:
    """As `load_bounds`, for the contents of bounds.json; None: the file is gone."""
    if data is None:
        raise MissingMeta(
            in_lines(
                "the file bounds.json is gone: whether this store lost anything cannot be told, and"
                " a node that forgot a vote could elect two leaders",
                "if you have the file, put it back and start the node again",
                UNUSABLE,
            )
        )
    try:
        bounds = Bounds(**decode_json(data, "bounds.json"))
    except TypeError as error:
        raise CorruptionError(f"bounds.json cannot be read ({error})") from error
    lost = [
        f"{name} {getattr(found, field)}, was {getattr(bounds, field)}"
        for field, name in _NAMES.items()
        if getattr(found, field) < getattr(bounds, field)
    ]
    if bounds.vote and bounds.term == found.term and bounds.vote != found.vote:
        lost.append(f"vote {found.vote} in term {bounds.term}, was {bounds.vote}")
    if lost:
        raise _data_lost("bounds.json recorded", lost)
    return bounds


def recorded_bounds(data_dir: Path) -> Bounds:
    """Return the bounds of a data directory; zeros if their file is missing or garbled.

    `load_bounds` reports such a file.
    """
    try:
        data = read_file(data_dir / f"{SIDE_BOUNDS}.json")
        return Bounds(**decode_json(data, "bounds.json"))
    except FileNotFoundError, CorruptionError, TypeError:
        return Bounds()


def check_wal_position(found: Position, recorded: Position, synced: int) -> None:
    """Raise IdentityError if a WAL ends before its bounds, or before the last synced write."""
    lost = [
        f"{_NAMES[field]} {getattr(found, field)}, was {getattr(recorded, field)}"
        for field in ("sequence", "wal")
        if getattr(found, field) < getattr(recorded, field)
    ]
    if lost:
        raise _data_lost("bounds.json recorded", lost)
    if found.sequence < synced:
        raise _data_lost("it had synced", [f"{_NAMES['sequence']} {found.sequence}, was {synced}"])


def _data_lost(than: str, lost: list[str]) -> IdentityError:
    return IdentityError(
        in_lines(
            f"the store holds less than {than} ({'; '.join(lost)}): its write-ahead log was lost or"
            " an older copy was put back; acknowledged entries and votes may be gone",
            UNUSABLE,
        )
    )


def save_bounds(kv: KeyValueStore, bounds: Bounds) -> None:
    """Write the bounds durably. Blocks."""
    kv.side_write(SIDE_BOUNDS, encode_json(asdict(bounds)))
