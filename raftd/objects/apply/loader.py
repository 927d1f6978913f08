"""Reads the tables of an object from the store, in steps of a few milliseconds."""

from bisect import bisect
from collections.abc import Generator, Iterator
from contextlib import suppress
from itertools import islice
from operator import itemgetter
from typing import Final

from raftd.objects.apply.admission import try_new_hooks
from raftd.objects.apply.persist import ROWS_END, ROWS_START
from raftd.objects.format.tables import DICT, LIST, Table
from raftd.objects.state.state import State
from raftd.state_machine.interface import Reader
from raftd.state_machine.write_buffer import WriteBuffer

_STEP_ROWS: Final = 2000

_Rows = list[tuple[str, bytes]]


class Loader:
    """Loads tables. A node runs the steps beforehand; see `raftd.snapshot.preload`."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._tried: dict[str, Table] | None = None  # Tables on which new hooks have worked.
        self._preloaded: dict[int | None, dict[str, Table]] = {}  # By epoch.

    def steps(self, records: WriteBuffer) -> Iterator[None]:
        """Load the tables for a later `load` from the same epoch."""
        tables: dict[str, Table] = {}
        yield from _load(records, tables)
        self._preloaded = {records.epoch: tables}
        # `failing_hooks` repeats a failure, after the checks that may name its cause.
        with suppress(Exception):
            for why in try_new_hooks(self._state, tables, records):
                if why:
                    return
                yield
            self._tried = tables

    def failing_hooks(self, tables: dict[str, Table], reader: Reader) -> str:
        """Return why a new version of hooks cannot serve loaded tables; empty if all can."""
        steps = () if tables is self._tried else try_new_hooks(self._state, tables, reader)
        return next(filter(None, steps), "")

    def discard(self) -> None:
        """Free the result of `steps`."""
        self._preloaded, self._tried = {}, None

    def load(self, reader: Reader) -> dict[str, Table]:
        """Return the stored tables, by path."""
        tables = self._preloaded.pop(getattr(reader, "epoch", None), None)
        if tables is None:
            tables = {}
            for _ in _load(reader, tables):
                pass
        return tables


def _load(reader: Reader, tables: dict[str, Table]) -> Iterator[None]:
    # The store is sorted by path, so an object's table comes before those of its attributes.
    for path, scanned in (yield from _scan(reader)).items():
        parent, _, name = path.rpartition(".")
        marker = tables[parent].rows.get(name) if parent in tables else None
        needs_partition = marker == DICT and len(scanned) > 1
        chunks = (yield from _partition_by_stamp(scanned)) if needs_partition else scanned
        table = tables[path] = Table()
        chunks.reverse()
        while chunks:
            rows = chunks.pop()
            if marker == DICT:
                rows.sort(key=itemgetter(1))
            elif marker == LIST:
                first = min(int(key) for key, _ in rows)
                table.first = min(first, table.first) if table.rows else first
            table.rows.update(rows)
            if chunks:
                yield


def _scan(reader: Reader) -> Generator[None, None, dict[str, list[_Rows]]]:
    """Return the rows of each table, in chunks."""
    found: dict[str, list[_Rows]] = {}
    start = ROWS_START
    while True:
        # A new scan in each step: the store may be closed between two.
        records = list(islice(reader.scan(start, ROWS_END), _STEP_ROWS))
        current, rows = None, _Rows()
        for stored_key, row in records:
            path, _, key = stored_key.partition(b"\0")
            if path != current:
                current, rows = path, _Rows()
                found.setdefault(path[len(ROWS_START) :].decode(), []).append(rows)
            rows.append((key.decode("utf-8", "surrogatepass"), row))
        if len(records) < _STEP_ROWS:
            return found
        start = records[-1][0] + b"\0"
        yield


def _partition_by_stamp(chunks: list[_Rows]) -> Generator[None, None, list[_Rows]]:
    """Move rows into chunks of ascending stamps, because one sort of all would take too long."""
    bounds = sorted(row for rows in chunks for _, row in rows[:: _STEP_ROWS // 2])
    parts: list[_Rows] = [[] for _ in range(len(bounds) + 1)]
    while chunks:
        for pair in chunks.pop():
            parts[bisect(bounds, pair[1])].append(pair)
        yield
    return parts
