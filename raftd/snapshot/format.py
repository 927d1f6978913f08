"""The snapshot file format: one checksummed stream, written and read a chunk at a time.

A file contains, in this order:

* ``RAFTSNAP``, the version, and a JSON header (`SnapshotHeader`);
* chunks of (family, key, value) records, each preceded by its length and CRC-32;
* an empty chunk, the number of records, and the SHA-256 of all preceding bytes.
"""

import base64
import hashlib
import json
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from struct import Struct
from typing import Any, BinaryIO, Final

from raft.eraftpb import ConfState, SnapshotMetadata
from raftd.failpoints import hit
from raftd.storage import keys
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import UNREADABLE, ColumnFamily, View
from raftd.storage.records import AppliedState
from raftwire.proto import PARSE_ERRORS

MAGIC: Final = b"RAFTSNAP"
VERSION: Final = 4
"""The highest version this code reads. A file's version is the cluster version of its state."""
CHUNK_BYTES: Final = 64 * 1024
"""Target size of a chunk: about 0.3 ms of work, so it does not hold up the event loop."""

CHUNK_BYTES_MAX: Final = 64 * 1024 * 1024
"""A larger length is checked before memory is allocated for it, since it may be damaged."""
HEADER_BYTES_MAX: Final = 4 * 1024 * 1024
FAMILIES: Final = (ColumnFamily.STATE, ColumnFamily.SESSIONS)
"""The column families that a snapshot contains."""

_PREAMBLE: Final = Struct(">8sHI")
_CHUNK: Final = Struct(">II")
_RECORD: Final = Struct(">BII")
_COUNT: Final = Struct(">Q")


class SnapshotError(Exception):
    """Base class of snapshot errors."""


class SnapshotDamaged(SnapshotError):
    """The file is truncated or corrupted, and must not be used."""


class SnapshotRefused(SnapshotError):
    """The snapshot is intact, but is for another cluster, state machine or version."""


@dataclass(frozen=True, slots=True)
class SnapshotHeader:
    """The metadata at the start of a snapshot file."""

    cluster_id: bytes
    state_machine: str
    # The configuration and its members' addresses at ``applied.index``.
    conf_state: ConfState
    addresses: Mapping[int, str]
    applied: AppliedState  # Position, digest and counters of the state in the file.
    settings: ClusterSettings  # The settings that all members share.
    created_ms: int = 0  # Unix time in milliseconds, for display; 0 if unknown.
    # The cluster's clock; set only in files of release 0.1a. Their records have the old layout,
    # so only `raftd.legacy` may load them.
    log_time_ms: int | None = None

    @property
    def index(self) -> int:
        """Index of the last entry that the state includes."""
        return self.applied.index

    @property
    def term(self) -> int:
        """Term of that entry."""
        return self.applied.term

    def metadata(self) -> SnapshotMetadata:
        """Return the metadata for Raft's Snapshot message."""
        return SnapshotMetadata(conf_state=self.conf_state, index=self.index, term=self.term)

    def encode(self) -> bytes:
        """Return the header as JSON."""
        values = {
            "cluster_id": self.cluster_id.hex(),
            "state_machine": self.state_machine,
            "conf_state": base64.b64encode(self.conf_state.SerializeToString()).decode(),
            "addresses": {str(node): self.addresses[node] for node in sorted(self.addresses)},
            "applied": {**asdict(self.applied), "digest": self.applied.digest.hex()},
            "settings": self.settings.stored(),
            "created_ms": self.created_ms,
        }
        return json.dumps(values, sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes) -> "SnapshotHeader":
        """Parse a header; raise SnapshotDamaged if it is invalid."""
        try:
            values: dict[str, Any] = json.loads(data)
            applied = values["applied"]
            log_time_ms = applied.pop("log_time_ms", None)
            return cls(
                cluster_id=bytes.fromhex(values["cluster_id"]),
                state_machine=str(values["state_machine"]),
                conf_state=ConfState.FromString(base64.b64decode(values["conf_state"])),
                addresses={int(node): str(addr) for node, addr in values["addresses"].items()},
                applied=AppliedState(**{**applied, "digest": bytes.fromhex(applied["digest"])}),
                settings=ClusterSettings(**values["settings"]),
                created_ms=int(values["created_ms"]),
                log_time_ms=None if log_time_ms is None else int(log_time_ms),
            )
        except (*UNREADABLE, *PARSE_ERRORS) as error:
            raise SnapshotDamaged(f"the snapshot's header cannot be read ({error})") from error


class StreamWriter:
    """Writes a snapshot to a stream, one chunk per step.

    Args:
        header: Describes the state in ``view``.
        view: STATE and SESSIONS, captured at the same moment as ``header``.
    """

    def __init__(self, stream: BinaryIO, header: SnapshotHeader, view: View, epoch: int) -> None:
        self._stream = stream
        self._hash = hashlib.sha256()
        self._records = _view_records(view, epoch)
        self._count = 0
        # Hash of the whole file; set once ``step`` has returned False.
        self.sha256 = b""
        encoded = header.encode()
        self._write(_PREAMBLE.pack(MAGIC, header.settings.cluster_version, len(encoded)) + encoded)

    def step(self) -> bool:
        """Write the next chunk; return whether there is more to do."""
        parts: list[bytes] = []
        size = 0
        for family, key, value in self._records:
            parts.append(_RECORD.pack(family, len(key), len(value)))
            parts.append(key)
            parts.append(value)
            self._count += 1
            size += len(key) + len(value) + _RECORD.size
            if size >= CHUNK_BYTES:
                self._write_chunk(b"".join(parts))
                return True
        if parts:
            self._write_chunk(b"".join(parts))
        self._write(_CHUNK.pack(0, 0))
        self._write(_COUNT.pack(self._count))
        self._write(self._hash.digest())
        self.sha256 = self._hash.digest()
        return False

    def close(self) -> None:
        """Give up; an unfinished scan would keep RocksDB from deleting replaced tables."""
        self._records = iter(())

    def _write_chunk(self, payload: bytes) -> None:
        self._write(_CHUNK.pack(len(payload), zlib.crc32(payload)) + payload)
        hit("snapshot.write")

    def _write(self, data: bytes) -> None:
        self._hash.update(data)
        self._stream.write(data)


def _view_records(view: View, epoch: int) -> Iterator[tuple[ColumnFamily, bytes, bytes]]:
    for family in FAMILIES:
        for key, value in view.scan(family, *keys.epoch_range(epoch)):
            yield family, key[1:], value


class StreamReader:
    """Reads a snapshot from a stream, verifying it as it goes.

    Raises:
        SnapshotDamaged: The stream is not an intact snapshot; also raised while iterating.
        SnapshotRefused: It has a newer version.
    """

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._hash = hashlib.sha256()
        # Totals so far: file bytes, records, and bytes of keys and values.
        self.size = self.records = self.state_bytes = 0
        self.sha256 = b""  # Hash of the whole file; empty until all of it is read.
        magic, version, length = _PREAMBLE.unpack(self._read(_PREAMBLE.size))
        if magic != MAGIC:
            raise SnapshotDamaged("this is not a snapshot: it does not begin with RAFTSNAP")
        if version > VERSION:
            raise SnapshotRefused(
                f"the snapshot has version {version}, but this raftd reads up to {VERSION}; use the"
                " newer raftd that wrote it"
            )
        if length > HEADER_BYTES_MAX:
            raise SnapshotDamaged(f"the snapshot's header claims {length} bytes")
        self.version: int = version
        self.header = SnapshotHeader.decode(self._read(length))

    def chunks(self) -> Iterator[list[tuple[ColumnFamily, bytes, bytes]]]:
        """Yield each chunk's records. The file is verified only once the iterator is exhausted."""
        while True:
            length, crc = _CHUNK.unpack(self._read(_CHUNK.size))
            if length == 0:
                break
            payload = self._read(length) if length <= CHUNK_BYTES_MAX else self._read_large(length)
            if zlib.crc32(payload) != crc:
                raise SnapshotDamaged("a chunk of the snapshot does not match its checksum")
            records = list(_chunk_records(payload))
            self.records += len(records)
            self.state_bytes += length - len(records) * _RECORD.size
            yield records
        count = _COUNT.unpack(self._read(_COUNT.size))[0]
        expected = self._hash.digest()
        found = self._read(len(expected))
        if found != expected:
            raise SnapshotDamaged("the snapshot does not match its SHA-256")
        if count != self.records:
            raise SnapshotDamaged(f"the snapshot holds {self.records} records instead of {count}")
        if self._stream.read(1):
            raise SnapshotDamaged("bytes follow after the snapshot's end")
        self.sha256 = self._hash.digest()

    def _read_large(self, length: int) -> bytes:
        """Read an oversized chunk, if the sizes of its records confirm its length.

        Such a chunk ends with one huge record, which starts within the first ``CHUNK_BYTES``.
        """
        implausible = SnapshotDamaged(f"a chunk of the snapshot claims {length} bytes")
        try:
            start = self._read(CHUNK_BYTES + _RECORD.size)
        except SnapshotDamaged:
            raise implausible from None
        end = 0
        while end < CHUNK_BYTES:
            _, key_bytes, value_bytes = _RECORD.unpack_from(start, end)
            end += _RECORD.size + key_bytes + value_bytes
        if end != length:
            raise implausible
        return start + self._read(length - len(start))

    def _read(self, length: int) -> bytes:
        data = self._stream.read(length)
        self.size += len(data)
        if len(data) < length:
            raise SnapshotDamaged(f"the snapshot is cut short, {self.size} bytes in")
        self._hash.update(data)
        return data


def _chunk_records(payload: bytes) -> Iterator[tuple[ColumnFamily, bytes, bytes]]:
    offset = 0
    while offset < len(payload):
        if offset + _RECORD.size > len(payload):
            raise SnapshotDamaged("a record of the snapshot is cut short")
        family, key_bytes, value_bytes = _RECORD.unpack_from(payload, offset)
        offset += _RECORD.size
        end = offset + key_bytes + value_bytes
        if end > len(payload) or family not in FAMILIES:
            raise SnapshotDamaged("a record of the snapshot is malformed")
        middle = offset + key_bytes
        yield ColumnFamily(family), payload[offset:middle], payload[middle:end]
        offset = end


def verify(path: str | Path | int) -> StreamReader:
    """Read a whole snapshot file, by path or descriptor; raise SnapshotDamaged if damaged."""
    with open(path, "rb") as stream:
        reader = StreamReader(stream)
        for _ in reader.chunks():
            pass
    return reader
