"""The sequence number of the last synced write, kept in a file beside the database.

It distinguishes acknowledged WAL records from a torn tail. It is written after each sync but not
synced itself, so it is never too high: exact after a process crash, and as old as the kernel's last
writeback after a power loss.
"""

import contextlib
import ctypes
import os
import zlib
from pathlib import Path
from typing import Final

from raftd.storage import keys, manifest
from raftd.storage.data_dir import DB_DIR, read_file
from raftd.storage.kvstore import CorruptionError

SYNC_MARK_FILE: Final = "synced"

_MARK_BYTES: Final = len(keys.seal(keys.pack_u64(0)))

# os.pwrite releases the GIL, so the flush thread would wait up to 5 ms to reacquire it before it
# could report its flush. PyDLL keeps the GIL.
_pwrite = ctypes.PyDLL(None).pwrite
_pwrite.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_long)
_pwrite.restype = ctypes.c_ssize_t


def read_sync_mark(data_dir: Path) -> int:
    """Return the mark; 0 if it is missing, unreadable, or belongs to another database."""
    try:
        # A writer leaves whatever follows the mark.
        sealed = read_file(data_dir / SYNC_MARK_FILE)[:_MARK_BYTES]
    except FileNotFoundError:
        return 0
    for database in database_ids(data_dir):
        with contextlib.suppress(CorruptionError):
            return int.from_bytes(keys.unseal(sealed, "the sync mark", database))
    return 0


class SyncMark:
    """Writes the mark of an open database."""

    def __init__(self, data_dir: Path, found: int = 0) -> None:
        """Prepare to mark the writes after ``found``, the last one that the database has now.

        A database that is not written to may have been refused as that of another directory. The
        mark must then stay, for the database that is put back.
        """
        self._seed = database_id(data_dir)
        self._sequence = found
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
    return database_ids(data_dir)[0]


def database_ids(data_dir: Path) -> list[int]:
    """Return the ids by the manifest and by IDENTITY, which agree unless one is damaged.

    The manifest has a checksum, and a database cannot do without it. Earlier releases use IDENTITY.
    """
    try:
        in_file = read_file(data_dir / DB_DIR / "IDENTITY")
    except FileNotFoundError:
        in_file = b""
    in_manifest = manifest.stored_id(data_dir / DB_DIR)
    return [zlib.crc32(uuid) for uuid in (in_manifest, in_file) if uuid is not None]
