"""Frames: a 4-byte big-endian length, then that many bytes. Sans-I/O.

Both directions of both protocols use it. A length of zero or above the limit is refused before a
byte is reserved for it, so that no sender can make a node allocate more than its limit.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from raftwire.errors import FrameError, LocalError

HEADER_BYTES: Final = 4

_PIECE_BYTES_LEAST: Final = 4096
"""Smaller pieces of an unfinished frame are joined as they come: kept apart, each would take many
times its size."""

SKIPPED_HEAD_BYTES: Final = 16
"""What is kept of a frame that is skipped: it has the id of the request."""

_SKIPPED_BYTES_MAX: Final = 1 << 30

_HEADER: Final = Struct(">I")
_unpack_from = _HEADER.unpack_from
_pack = _HEADER.pack


def encode_frame(payload: bytes) -> bytes:
    """Return ``payload``, which must not be empty, behind its length."""
    size = len(payload)
    if not 0 < size <= 0xFFFF_FFFF:
        raise LocalError(f"a frame of {size} bytes cannot be encoded; the range is 1 to 2^32-1")
    return _pack(size) + payload


class FrameDecoder:
    """Cut a byte stream into frames, however it was split on the way.

    Holds at most one unfinished frame: no more than ``bytes_max`` and its header. A longer one is a
    FrameError, after which the connection must be closed. With ``skip`` those up to 1 GiB are
    dropped instead, and noted in ``skipped``; a greater length is most often another protocol.
    """

    def __init__(self, bytes_max: int, *, skip: bool = False) -> None:
        #: May be raised after a hello.
        self.bytes_max = bytes_max
        #: Bytes of an unfinished frame held back; 0 when the stream stands between frames.
        self.pending_bytes = 0
        # What is left of an unfinished frame, from its header on, in the pieces it came in: a large
        # one is put together once, when it is whole. Empty between frames.
        self._pieces: list[bytes | bytearray] = []
        # Bytes there must be before it is worth looking at them again.
        self._need = HEADER_BYTES
        self._skip = skip
        # Bytes of a skipped frame that are still to come.
        self._left = 0
        #: Frames that were skipped, as their length and first bytes; the owner empties it.
        self.skipped: list[tuple[int, bytes]] = []

    def feed(self, data: bytes | bytearray | memoryview) -> list[bytes]:
        """Take the next bytes of the stream; return the frames they complete, without lengths.

        Frames that precede a bad length in the same piece are lost with it: the sender is broken
        or hostile.
        """
        if not self.pending_bytes and not self._left:
            size = len(data) - HEADER_BYTES
            if size > 0 and _unpack_from(data)[0] == size <= self.bytes_max:
                return [bytes(data[HEADER_BYTES:])]  # One frame and nothing else, as most often.
        source = bytes(data)  # For bytes this is the same object.
        if self._left:
            source, self._left = source[self._left :], max(0, self._left - len(source))
        if not self.pending_bytes:
            return self._cut(source)
        need, total = self._need, self.pending_bytes + len(source)
        if total < need:
            self._keep(source)
            return []
        pieces, self._pieces = self._pieces, []
        self.pending_bytes = 0
        if need <= HEADER_BYTES + SKIPPED_HEAD_BYTES:
            return self._cut(b"".join((*pieces, source)))
        # Its size was read, so its header is in the first piece. Join what is of this frame alone.
        first = memoryview(pieces[0])[HEADER_BYTES:]
        used = len(source) - (total - need)
        frame = b"".join((first, *pieces[1:], memoryview(source)[:used]))
        return [frame, *self._cut(source[used:])]

    def _keep(self, data: bytes) -> None:
        """Hold back a piece of an unfinished frame."""
        pieces = self._pieces
        self.pending_bytes += len(data)
        if len(data) >= _PIECE_BYTES_LEAST:
            pieces.append(data)
        elif pieces and isinstance(pieces[-1], bytearray):
            pieces[-1] += data
        else:
            pieces.append(bytearray(data))

    def _cut(self, source: bytes) -> list[bytes]:
        frames: list[bytes] = []
        append = frames.append
        total = len(source)
        limit = self.bytes_max
        at = 0
        need = HEADER_BYTES
        while total - at >= HEADER_BYTES:
            (size,) = _unpack_from(source, at)
            end = at + HEADER_BYTES + size
            if not 0 < size <= limit:
                if not (self._skip and 0 < size < _SKIPPED_BYTES_MAX):
                    raise FrameError(f"a frame of {size} bytes was announced; the limit is {limit}")
                head = source[at + HEADER_BYTES : at + HEADER_BYTES + SKIPPED_HEAD_BYTES]
                if len(head) < SKIPPED_HEAD_BYTES:
                    need = HEADER_BYTES + SKIPPED_HEAD_BYTES
                    break
                self.skipped.append((size, head))
                self._left = max(0, end - total)
                at = min(end, total)
                continue
            if end > total:
                need = HEADER_BYTES + size
                break
            append(source[at + HEADER_BYTES : end])
            at = end
        self._need = need
        if at < total:
            self._keep(source[at:] if at else source)
        return frames
