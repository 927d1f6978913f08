"""The default state machine: the ordered log itself, for clients that read or follow it.

Every proposal is kept as it was applied, under the index of its entry, within the history's limits
of count, size and age. Unlike Raft's own log it survives compaction and is part of snapshots.
"""

import json
from struct import Struct
from typing import Final

from raftd.state_machine.history import History
from raftd.state_machine.interface import (
    ApplyContext,
    BufferedStateMachine,
    ChangePage,
    CommandRefused,
    Reader,
)
from raftwire.proto.admin_pb2 import LogEntry, LogReadReply

_TERM: Final = Struct(">Q")
_pack_term = _TERM.pack


class LogMachine(BufferedStateMachine):
    """Keeps the proposals in order. It accepts any bytes, and its results are empty."""

    name = "log"

    def __init__(self) -> None:
        self.history = History(b"j")

    def open(self, reader: Reader) -> None:
        """Load the counters."""
        self.history.open(reader)

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Keep ``command``; the result is empty, and the client gets the index."""
        self.history.append(context, context.index, _pack_term(context.term) + command)
        return b""

    def advance(self, context: ApplyContext) -> None:
        """Forget the entries that have become too old."""
        self.history.trim(context)

    def restored(self, context: ApplyContext) -> None:
        """Leave out the indexes that lost entries may have had."""
        self.history.skip(context, context.restored_index)

    def finish(self, context: ApplyContext) -> None:
        """Store the entries applied since the last save."""
        self.history.flush(context)

    def read(
        self, reader: Reader, start: int, count_max: int = 1000, bytes_max: int = 256 * 1024
    ) -> tuple[list[LogEntry], int, bool]:
        """Return proposals from index ``start`` on, where to continue, and if there are more."""
        page = self.history.read(reader, max(start, 1), count_max, bytes_max)
        entries = [
            LogEntry(
                index=record.number,
                term=_TERM.unpack_from(record.payload)[0],
                type="normal",
                data=record.payload[_TERM.size :],
            )
            for record in page.records
        ]
        return entries, page.next, page.more

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Answer the empty request with JSON: first, last, count and bytes of the history."""
        if request:
            raise CommandRefused(
                "the state machine 'log' answers only the empty query; read entries with `raftctl"
                " log show`"
            )
        kept = self.history
        bounds = {"first": kept.first, "last": kept.last, "count": kept.count, "bytes": kept.bytes}
        return json.dumps(bounds).encode()

    def changes(self, reader: Reader, request: bytes, start: int) -> ChangePage:
        """Return entries to follow, as a ``LogReadReply``.

        ``request`` is the first index wanted, in decimal; empty: from now on.
        """
        if start < 0:
            if not request:
                start = self.history.last + 1
            elif request.isdigit() and len(request) <= 16:
                start = max(int(request), 1)
            else:
                raise CommandRefused(
                    "to follow the log, give the first index as a decimal number, or nothing"
                )
        entries, following, more = self.read(reader, start)
        reply = LogReadReply(
            entries=entries,
            first_index=self.history.first,
            last_index=self.history.last,
            next=following,
        )
        return ChangePage(reply.SerializeToString(), following, more, empty=not entries)

    def digest(self, reader: Reader) -> bytes:
        """Return a hash over all entries kept."""
        return self.history.digest(reader)
