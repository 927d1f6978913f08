"""Frames: a 4-byte big-endian length, then that many bytes. Sans-I/O.

Both directions of both protocols use it. A length of zero or above the limit is refused before a
byte is reserved for it, so that no sender can make a node allocate more than its limit.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from raftwire.errors import FrameError, LocalError

HEADER_BYTES: Final = 4

_CHUNK_BYTES_MIN: Final = 4096
"""Smaller chunks of a partial frame are merged on arrival, to bound the per-object overhead."""

SKIPPED_HEAD_BYTES: Final = 16
"""Bytes kept of a skipped frame; enough for the request's id."""

_SKIPPED_BYTES_MAX: Final = 1 << 30

_HEADER: Final = Struct(">I")
_unpack_from = _HEADER.unpack_from
_pack = _HEADER.pack


def encode_frame(payload: bytes) -> bytes:
    """Prefix ``payload``, which must not be empty, with its length."""
    size = len(payload)
    if not 0 < size <= 0xFFFF_FFFF:
        raise LocalError(f"a frame of {size} bytes cannot be encoded; the range is 1 to 2^32-1")
    return _pack(size) + payload


class FrameDecoder:
    """Splits a byte stream into frames, however it arrives.

    Buffers at most one partial frame, of up to ``bytes_max`` bytes. A longer frame raises
    FrameError, and the connection must then be closed. With ``skip``, oversized frames below 1 GiB
    are dropped and listed in ``skipped`` instead; a larger length usually means another protocol.
    """

    def __init__(self, bytes_max: int, *, skip: bool = False) -> None:
        #: May be raised after a hello.
        self.bytes_max = bytes_max
        #: Buffered bytes of a partial frame; 0 between frames.
        self.pending_bytes = 0
        # The chunks of a partial frame, including its header. They are joined only once, when the
        # frame is complete.
        self._chunks: list[bytes | bytearray] = []
        # Bytes that must be buffered before parsing can continue.
        self._need = HEADER_BYTES
        self._skip = skip
        # Bytes of a skipped frame that are still to come.
        self._skip_left = 0
        #: The length and first bytes of each skipped frame. The caller clears this list.
        self.skipped: list[tuple[int, bytes]] = []

    def feed(self, data: bytes | bytearray | memoryview) -> list[bytes]:
        """Consume bytes, and return the payloads of the frames that they complete.

        On a bad length, earlier frames in the same ``data`` are lost too: the sender is broken or
        hostile.
        """
        if not self.pending_bytes and not self._skip_left:
            size = len(data) - HEADER_BYTES
            if size > 0 and _unpack_from(data)[0] == size <= self.bytes_max:
                return [bytes(data[HEADER_BYTES:])]  # The common case: exactly one frame.
        source = bytes(data)  # For bytes this is the same object.
        if self._skip_left:
            source, self._skip_left = (
                source[self._skip_left :],
                max(0, self._skip_left - len(source)),
            )
        if not self.pending_bytes:
            return self._split(source)
        need, total = self._need, self.pending_bytes + len(source)
        if total < need:
            self._buffer(source)
            return []
        chunks, self._chunks = self._chunks, []
        self.pending_bytes = 0
        if need <= HEADER_BYTES + SKIPPED_HEAD_BYTES:
            return self._split(b"".join((*chunks, source)))
        # The header is in the first chunk. Join only the bytes of this frame.
        first = memoryview(chunks[0])[HEADER_BYTES:]
        used = len(source) - (total - need)
        frame = b"".join((first, *chunks[1:], memoryview(source)[:used]))
        return [frame, *self._split(source[used:])]

    def pending_head(self, size: int) -> bytes:
        """Return the first ``size`` buffered bytes of a partial frame, with its length."""
        return b"".join(chunk[:size] for chunk in self._chunks[:2])[:size]

    def _buffer(self, data: bytes) -> None:
        """Buffer a chunk of a partial frame."""
        chunks = self._chunks
        self.pending_bytes += len(data)
        if len(data) >= _CHUNK_BYTES_MIN:
            chunks.append(data)
        elif chunks and isinstance(chunks[-1], bytearray):
            chunks[-1] += data
        else:
            chunks.append(bytearray(data))

    def _split(self, source: bytes) -> list[bytes]:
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
                self._skip_left = max(0, end - total)
                at = min(end, total)
                continue
            if end > total:
                need = HEADER_BYTES + size
                break
            append(source[at + HEADER_BYTES : end])
            at = end
        self._need = need
        if at < total:
            self._buffer(source[at:] if at else source)
        return frames
