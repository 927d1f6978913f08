"""Checks the files that the Raft loop keeps beside the database, without opening that."""

from contextlib import suppress
from pathlib import Path

from raftd.consensus.read_lease import SIDE_PROMISE, parse_promise
from raftd.storage.data_dir import read_file
from raftd.storage.growth import SIDE_GROWTH, parse_growth


def check_side_files(data_dir: Path) -> None:
    """Raise the CorruptionError that one of them would cause at a start. Blocks."""
    for name, parse in (SIDE_GROWTH, parse_growth), (SIDE_PROMISE, parse_promise):
        with suppress(FileNotFoundError):
            parse(read_file(data_dir / f"{name}.json"))
