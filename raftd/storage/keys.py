"""Key layout: where everything is stored in the four column families.

LOG      ``>Q`` index                      crc32 + serialized Entry
META     the names below                   crc32 + value
STATE    one byte (epoch) + machine's key  the machine's value
SESSIONS one byte (epoch) + ``k`` + idempotency key | ``o`` + ``>Q`` number | ``t`` (the clock)
         and from cluster version 2 on: the catalog, lease deadlines, and
         ``m`` + name + a zero byte + key  the records of a named state machine

STATE and SESSIONS exist twice, under epoch 0 and epoch 1. One is active (META ``epoch``); a
snapshot is built in the other and takes over in one batch. See ``raftd.snapshot``.
"""

import zlib
from struct import Struct
from typing import Final

from raftd.storage.kvstore import CorruptionError

IDENTITY: Final = b"identity"
HARD_STATE: Final = b"hard_state"
CONF_STATE: Final = b"conf_state"
TRUNCATED: Final = b"truncated"
APPLIED: Final = b"applied"
ADDRESSES: Final = b"addresses"
SETTINGS: Final = b"settings"
EPOCH: Final = b"epoch"
OPENS: Final = b"opens"
RECOVERED: Final = b"recovered"
KNOWN_DATA: Final = b"known_data"
TOKEN: Final = b"token"
CLIENT_URLS: Final = b"client_urls"
STANDING: Final = b"standing"
UNVERIFIED: Final = b"unverified"

SESSION_BY_KEY: Final = b"k"
SESSION_BY_AGE: Final = b"o"
CLOCK: Final = b"t"
MACHINE_IN_USE: Final = b"n"
MEMBER_SUPPORT: Final = b"s"
LEASE_CLOCK: Final = b"c"
LEASE_DEADLINE: Final = b"d"
LEASE_GRANTED: Final = b"g"
INHERITED: Final = b"i"
"""Keys that begin with this belong to `raftd.legacy`."""
MACHINE_RECORDS: Final = b"m"
"""Named state machines are stored in SESSIONS, because the default one owns all of STATE."""

_U64: Final = Struct(">Q")
_U32: Final = Struct(">I")

pack_u64 = _U64.pack
_unpack_u64 = _U64.unpack
pack_u32 = _U32.pack
unpack_u32_from = _U32.unpack_from

LOG_END: Final = b"\xff" * 9
"""Above every log key."""


def log_index(key: bytes) -> int:
    """Return the index of a LOG key; CorruptionError if it is not eight bytes."""
    if len(key) != 8:
        raise CorruptionError(f"the log holds a key of {len(key)} bytes: {key[:32].hex()}")
    index: int = _unpack_u64(key)[0]
    return index


def epoch_prefix(epoch: int) -> bytes:
    """Return the byte before every STATE and SESSIONS key of ``epoch`` (0 or 1)."""
    return b"\x01" if epoch else b"\x00"


def kind_range(epoch: int, kind: bytes) -> tuple[bytes, bytes]:
    """Return the range of an epoch's keys that begin with the byte ``kind``."""
    prefix = epoch_prefix(epoch)
    return prefix + kind, prefix + bytes((kind[0] + 1,))


def epoch_range(epoch: int) -> tuple[bytes, bytes]:
    """Return where the STATE and SESSIONS keys of ``epoch`` begin, and where they end."""
    return bytes((epoch,)), bytes((epoch + 1,))


def seal(value: bytes, seed: int = 0) -> bytes:
    """Prefix ``value`` with its CRC-32. ``seed``, such as an index, ties it to its position."""
    return pack_u32(zlib.crc32(value, seed & 0xFFFFFFFF)) + value


def unseal(sealed: bytes, what: str, seed: int = 0) -> bytes:
    """Verify and strip the checksum; raise CorruptionError, naming ``what``, on a mismatch."""
    value = sealed[4:]
    if len(sealed) < 4 or unpack_u32_from(sealed)[0] != zlib.crc32(value, seed & 0xFFFFFFFF):
        raise CorruptionError(f"{what} does not match its checksum")
    return value
