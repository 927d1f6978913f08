"""The sequence number of the last synced write, kept in a file beside the database.

It distinguishes acknowledged WAL records from a torn tail. It is written after each sync but not
synced itself, so it is never too high: exact after a process crash, and as old as the kernel's last
writeback after a power loss.
"""

import ctypes
import os
import re
import zlib
from pathlib import Path
from typing import Final

from raftd.storage import keys
from raftd.storage.data_dir import DB_DIR, read_file
from raftd.storage.kvstore import CorruptionError

SYNC_MARK_FILE: Final = "synced"

_UUID: Final = re.compile(rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")

# os.pwrite releases the GIL, so the flush thread would wait up to 5 ms to reacquire it before it
# could report its flush. PyDLL keeps the GIL.
_pwrite = ctypes.PyDLL(None).pwrite
_pwrite.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_long)
_pwrite.restype = ctypes.c_ssize_t


def read_sync_mark(data_dir: Path, database: int) -> int:
    """Return the mark; 0 if it is missing, unreadable, or belongs to another database."""
    try:
        sealed = read_file(data_dir / SYNC_MARK_FILE)
        return int.from_bytes(keys.unseal(sealed, "the sync mark", database))
    except (FileNotFoundError, CorruptionError):
        return 0


class SyncMark:
    """Writes the mark of an open database."""

    def __init__(self, data_dir: Path) -> None:
        self._seed = database_id(data_dir)
        self._sequence = 0
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        self._fd = os.open(data_dir / SYNC_MARK_FILE, flags, 0o600)

    def advance(self, sequence: int) -> None:
        """Record that all writes up to ``sequence`` are durable.

        A failed write is ignored: it leaves an older mark, which is still true.
        """
        if sequence > self._sequence:
            self._sequence = sequence
            sealed = keys.seal(keys.pack_u64(sequence), self._seed)
            _pwrite(self._fd, sealed, len(sealed), 0)

    def close(self) -> None:
        """Close the file."""
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)


def database_id(data_dir: Path) -> int:
    """Return a number that changes when the database is recreated.

    Earlier releases recreate it without removing the mark.
    """
    return zlib.crc32(_read_uuid(data_dir))


def has_intact_id(data_dir: Path) -> bool:
    """Return whether the source of `database_id` looks as RocksDB writes it."""
    return _UUID.fullmatch(_read_uuid(data_dir)) is not None


def _read_uuid(data_dir: Path) -> bytes:
    try:
        return read_file(data_dir / DB_DIR / "IDENTITY")
    except FileNotFoundError:
        return b""
