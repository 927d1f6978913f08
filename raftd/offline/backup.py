"""Reads and describes a snapshot file, for ``raftctl snapshot inspect`` and ``save``."""

import hashlib
import os
from collections.abc import Mapping
from dataclasses import asdict
from typing import BinaryIO

from raft.eraftpb import ConfState
from raftd.offline.protocol import Arguments, Progress, Result
from raftd.snapshot.format import StreamReader
from raftd.state_machine.clock import first_reading
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily


def inspect(arguments: Arguments) -> Result:
    """Verify a snapshot file and describe it."""
    with open(arguments["file"], "rb") as stream:
        reader = verify_file(stream)
    return {
        "sha256": reader.sha256.hex(),
        "ok": True,
        "format_version": reader.version,
        **describe_file(reader),
    }


def history(arguments: Arguments) -> Result:
    """Verify a snapshot file, and return the facts that tell its history from others.

    With ``source``, the hash of another file, ``origin`` is the one that this cluster's timeline
    would have if it had been restored from that file.
    """
    with open(arguments["file"], "rb") as stream:
        reader = StreamReader(stream)
        header, birth = reader.header, None
        has_data = header.applied.sessions_next > 0
        for records in reader.chunks():
            for family, key, value in records:
                if family is ColumnFamily.STATE or key.startswith(keys.MACHINE_RECORDS):
                    has_data = True
                elif key == keys.CLOCK:
                    birth = first_reading(value)
    source = bytes.fromhex(arguments.get("source", ""))
    origin = restore_origin(source, header.cluster_id, header.addresses, arguments.get("above", 0))
    return {
        "cluster_id": header.cluster_id.hex(),
        "index": header.index,
        "term": header.term,
        "has_data": has_data,
        "birth": birth,
        "sha256": reader.sha256.hex(),
        "origin": origin,
    }


def restore_origin(sha256: bytes, cluster_id: bytes, peers: Mapping[int, str], above: int) -> str:
    """Return the value that is equal on all nodes restored from a file with the same options."""
    return derived_id(f"raftd restored from, above {above}", sha256 + cluster_id, peers).hex()


def derived_id(purpose: str, data: bytes, peers: Mapping[int, str]) -> bytes:
    """Return an id that the restored voters can compute without speaking to each other."""
    text = "".join(f"{node}={peers[node]}\n" for node in sorted(peers))
    return hashlib.sha256(f"{purpose}\n".encode() + data + text.encode()).digest()[:16]


def verify_file(stream: BinaryIO) -> StreamReader:
    """Read a whole snapshot file; raise SnapshotDamaged if it is damaged."""
    progress = Progress("bytes verified", os.fstat(stream.fileno()).st_size)
    reader = StreamReader(stream)
    for _ in reader.chunks():
        progress(reader.size)
    return reader


def describe_file(reader: StreamReader) -> Result:
    """Describe a snapshot file that has been read completely."""
    header = reader.header
    return {
        "cluster_id": header.cluster_id.hex(),
        "state_machine": header.state_machine,
        "index": header.index,
        "term": header.term,
        "digest": header.applied.digest.hex(),
        "config": describe_configuration(header.conf_state),
        "addresses": dict(sorted(header.addresses.items())),
        "settings": asdict(header.settings),
        "created_ms": header.created_ms,
        "bytes": reader.size,
        "records": reader.records,
        "state_bytes": reader.state_bytes,
    }


def describe_configuration(state: ConfState) -> Result:
    """Return a configuration as raftctl prints it."""
    return {
        "index": state.config_index,
        "joint": bool(state.voters_outgoing),
        "voters": sorted(state.voters),
        "learners": sorted(state.learners),
        "voters_outgoing": sorted(state.voters_outgoing),
        "learners_next": sorted(state.learners_next),
        "removed": sorted(state.removed),
    }
