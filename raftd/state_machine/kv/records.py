"""How ``kv`` stores pairs, leases and their changes. Part of the replicated format.

Records, by their first byte:

``k`` + key          create revision, mod revision, version, lease, value
``l`` + lease        its seconds; from cluster version 2 on, then the scope that owns it, if any
``m`` + name         nothing: a client that is denied
``n`` + lease        nothing: a lease whose revocation has begun; from cluster version 3 on
``a`` + lease + key  nothing: a key of the lease
``r``                the revision
``h``...             the history of changes
``s``                the last revision up to which keys were only deleted since the disks were full
"""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from struct import Struct
from typing import Final

from raftd.state_machine.interface import Reader
from raftd.storage.kvstore import CorruptionError
from raftwire.proto import kv_pb2 as pb

KEY: Final = b"k"
KEY_END: Final = b"l"
LEASE: Final = b"l"
LEASE_END: Final = b"m"
DENIED: Final = b"m"
DENIED_END: Final = b"n"
REVOKING: Final = b"n"
REVOKING_END: Final = b"o"
ATTACHED: Final = b"a"
ATTACHED_END: Final = b"b"
REVISION: Final = b"r"
FULL: Final = b"s"

PUT: Final = pb.KvWatchEvent.PUT
DELETE: Final = pb.KvWatchEvent.DELETE

U64: Final = Struct(">Q")
# Create revision, mod revision, version, lease. The value follows.
_META: Final = Struct(">QQQQ")
META_BYTES: Final = _META.size
pack_meta = _META.pack
unpack_meta = _META.unpack_from
ABSENT: Final = pack_meta(0, 0, 0, 0)
# Type, lengths of the key, its record, and its record before (0: none, or not kept).
_EVENT: Final = Struct(">BIII")
_pack_event = _EVENT.pack
CHANGE_HEADER_BYTES: Final = _EVENT.size


def is_one_key(start: bytes, end: bytes) -> bool:
    """Return whether the range ``[start, end)`` has room for no other key than ``start``."""
    return end == start + b"\x00"


def lease_of(record: bytes) -> int:
    """Return the lease of a pair; 0: none."""
    lease: int = unpack_meta(record)[3]
    return lease


def creates(kind: int, record: bytes) -> bool:
    """Return whether a change sets a key that did not exist."""
    return kind == PUT and unpack_meta(record)[2] == 1


def pack_change(kind: int, key: bytes, record: bytes, before: bytes) -> bytes:
    """Return the change of one key as the history keeps it."""
    return b"".join((_pack_event(kind, len(key), len(record), len(before)), key, record, before))


def keys_of(reader: Reader, lease: int, prefix: bytes = b"") -> Iterable[bytes]:
    """Yield the keys that are attached to a lease and start with ``prefix``."""
    start = ATTACHED + U64.pack(lease)
    attached = reader.scan(start + prefix, ATTACHED + U64.pack(lease + 1))
    keys = (key[len(start) :] for key, _ in attached)
    return takewhile(lambda key: key.startswith(prefix), keys)


def fill(pair: pb.KeyValue, key: bytes, record: bytes) -> pb.KeyValue:
    """Set ``pair`` to what a record holds, and return it."""
    # Field by field takes half as long as a constructor with keywords, on the path of every get.
    created, modified, version, lease = unpack_meta(record)
    pair.key = key
    pair.value = record[META_BYTES:]
    pair.create_revision = created
    pair.mod_revision = modified
    pair.version = version
    if lease:
        pair.lease = lease
    return pair


def unpack_changes(payload: bytes) -> Iterator[tuple[pb.KvWatchEvent.Type, bytes, bytes, bytes]]:
    """Yield (type, key, record, record before) of one revision's changes."""
    at = 0
    while at < len(payload):
        if at + _EVENT.size > len(payload):
            raise CorruptionError("a change in the history of 'kv' is cut short")
        kind, key_bytes, record_bytes, before_bytes = _EVENT.unpack_from(payload, at)
        key_at = at + _EVENT.size
        record_at = key_at + key_bytes
        before_at = record_at + record_bytes
        at = before_at + before_bytes
        yield kind, payload[key_at:record_at], payload[record_at:before_at], payload[before_at:at]
