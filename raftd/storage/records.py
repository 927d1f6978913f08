"""The storage formats of log entries and of the node's metadata records."""

import json
from collections.abc import Mapping
from dataclasses import astuple, dataclass
from struct import Struct
from typing import Final

from raft.eraftpb import Entry
from raftd.storage import keys
from raftd.storage.kvstore import UNREADABLE, CorruptionError
from raftwire.proto import PARSE_ERRORS

_APPLIED: Final = Struct(">QQ16sQQQ")


@dataclass(frozen=True, slots=True)
class AppliedState:
    """The applied position. It is stored in the same batch as the state that it describes."""

    # Of the last applied entry.
    index: int = 0
    term: int = 0
    # The rolling hash of all applied entries and their results; see the applier.
    digest: bytes = bytes(16)
    # Sequence numbers of the next and of the oldest stored idempotency key.
    sessions_next: int = 0
    sessions_oldest: int = 0
    sessions_floor: int = 0  # Keys first used at or below this index count as forgotten.

    def encode(self) -> bytes:
        """Return the stored form."""
        return _APPLIED.pack(*astuple(self))

    @classmethod
    def decode(cls, data: bytes) -> "AppliedState":
        """Parse the stored form; raise CorruptionError if it is invalid."""
        if len(data) != _APPLIED.size:
            raise CorruptionError(f"the applied position has {len(data)} bytes")
        return cls(*_APPLIED.unpack(data))


def encode_addresses(addresses: Mapping[int, str]) -> bytes:
    """Return the address book in its stored form."""
    return json.dumps({str(node): addresses[node] for node in sorted(addresses)}).encode()


def decode_addresses(data: bytes) -> dict[int, str]:
    """Parse the stored addresses; raise CorruptionError if they are invalid."""
    try:
        return {int(node): str(address) for node, address in json.loads(data).items()}
    except UNREADABLE as error:
        raise CorruptionError(f"the address book cannot be read ({error})") from error


def decode_entry(index: int, sealed: bytes) -> Entry:
    """Parse the entry stored at ``index``; raise CorruptionError if it is damaged or misplaced."""
    try:
        entry = Entry.FromString(keys.unseal(sealed, f"entry {index}", index))
    except PARSE_ERRORS as error:
        raise CorruptionError(f"entry {index} is not an entry") from error
    if entry.index != index:
        raise CorruptionError(f"in the place of entry {index} lies {entry.index}")
    return entry


def term_falls(before: int, after: int, index: int) -> CorruptionError:
    """Return the error for a log whose terms do not ascend."""
    return CorruptionError(f"the term falls from {before} to {after} at index {index}")


def entry_missing(expected: int, found: int) -> CorruptionError:
    """Return the error for a log with a gap."""
    return CorruptionError(f"entry {expected} is missing from the log; {found} is in its place")
