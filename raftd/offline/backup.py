"""``raftctl snapshot inspect``: reads and describes a snapshot file."""

import os
from dataclasses import asdict
from typing import BinaryIO

from raft.eraftpb import ConfState
from raftd.offline.protocol import Arguments, Progress, Result
from raftd.snapshot.format import StreamReader
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily


def inspect(arguments: Arguments) -> Result:
    """Verify a snapshot file and describe it."""
    with open(arguments["file"], "rb") as stream:
        reader = verify_file(stream)
    return {"sha256": reader.sha256.hex(), "ok": True, **describe_file(reader)}


def header(arguments: Arguments) -> Result:
    """Return the cluster and the index of a snapshot file, and whether clients ever wrote to it.

    Reads only up to the first record of a state machine.
    """
    with open(arguments["file"], "rb") as stream:
        reader = StreamReader(stream)
        found = reader.header
        has_data = found.applied.sessions_next > 0 or any(
            family is ColumnFamily.STATE or key.startswith(keys.MACHINE_RECORDS)
            for records in reader.chunks()
            for family, key, _ in records
        )
    return {"cluster_id": found.cluster_id.hex(), "index": found.index, "has_data": has_data}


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
