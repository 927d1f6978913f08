"""Checksums of the frames between members, where TLS does not protect them. Sans-I/O.

TCP's own checksum has 16 bits, and is made anew by every proxy. So each frame begins with a *seal*:
the complement of its length, and the CRC-32 of the rest. It is an unknown protobuf field to earlier
releases. A sealed hello offers checksums, and a sealed reply accepts them.

After a damaged frame the receiver cannot trust any boundary. It names the frame's offset and a
random marker, and skips all bytes up to that marker. The sender writes the marker, and then the
frames from that offset on again, so their order is kept. Raft repeats its own messages. Later
offsets count from the marker's end, because the damage may have dropped or added bytes.

A frame that has lost bytes swallows later ones, and so looks like a slow one. To tell them apart,
the receiver has the sender echo random bytes, which cannot arrive before the end of a whole frame.
"""

import os
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final
from zlib import crc32

from raftwire.errors import FrameError
from raftwire.frame import HEADER_BYTES, FrameDecoder
from raftwire.limits import MIB

PROTOCOL: Final = 4
"""From this peer protocol on, a sealed hello gets a sealed reply."""

_TAG: Final = b"\xf9\x03"
"""Field 63, of eight bytes."""
_MASK: Final = 0xFFFF_FFFF
_HEAD: Final = Struct(">I2sII")
_SEAL: Final = Struct(">2sII")
SEAL_BYTES: Final = _SEAL.size
_HEAD_BYTES: Final = _HEAD.size

_MARKER_BYTES: Final = 16
_COPIED_BYTES_MAX: Final = 4096
"""A larger payload is checked through a view, which costs more than a short copy."""

_KEPT_BYTES_MAX: Final = 2 * MIB
"""Frames that can be sent again are kept for a second or two, or until twice this many follow."""

_pack_head = _HEAD.pack
_pack_seal = _SEAL.pack


def seal_frame(payload: bytes) -> bytes:
    """Return a sealed frame, with its length."""
    size = len(payload) + SEAL_BYTES
    return _pack_head(size, _TAG, size ^ _MASK, crc32(payload)) + payload


def sealed_head(parts: Sequence[bytes]) -> bytes:
    """Return the length and the seal of a frame whose payload is written in ``parts``."""
    size, checksum = sum(map(len, parts)) + SEAL_BYTES, 0
    for part in parts:
        checksum = crc32(part, checksum)
    return _pack_head(size, _TAG, size ^ _MASK, checksum)


def is_sealed(frame: bytes) -> bool:
    """Return whether a frame begins with a seal, intact or not."""
    return frame.startswith(_TAG)


def is_intact(frame: bytes) -> bool:
    """Return whether a frame matches its seal."""
    size = len(frame)
    payload = frame[SEAL_BYTES:] if size < _COPIED_BYTES_MAX else memoryview(frame)[SEAL_BYTES:]
    return frame[:SEAL_BYTES] == _pack_seal(_TAG, size ^ _MASK, crc32(payload))


class SealedDecoder:
    """Splits a stream of sealed frames, as `FrameDecoder` does, and returns only intact ones.

    Args:
        position: The bytes of the connection that precede this stream.
        on_damage: Called with the offset of the first frame that is lost, and the marker after
            which the stream continues.
    """

    def __init__(
        self, bytes_max: int, position: int, on_damage: Callable[[int, bytes], None]
    ) -> None:
        self.bytes_max = bytes_max + SEAL_BYTES
        self.pending_bytes = 0
        self.marker = b""  # Empty unless bytes are being skipped.
        self._frames = FrameDecoder(self.bytes_max)
        self._position = position
        self._on_damage = on_damage
        self._skipped = b""  # The last skipped bytes, which may begin the marker.
        self._echo = b""  # Only for the present partial frame.

    def expect_echo(self) -> bytes:
        """Return random bytes that prove the partial frame damaged if they arrive inside it."""
        self._echo = self._echo or os.urandom(_MARKER_BYTES)
        return self._echo

    def feed(self, data: bytes) -> list[bytes]:
        """Consume bytes, and return the frames that they complete, up to a damaged one."""
        self._position += len(data)
        size = len(data) - HEADER_BYTES
        # The usual case: exactly one small frame.
        if 0 < size < _COPIED_BYTES_MAX and not (self.pending_bytes or self.marker):
            head = _pack_head(size, _TAG, size ^ _MASK, crc32(data[_HEAD_BYTES:]))
            if data.startswith(head):
                return [data[HEADER_BYTES:]]
        if self.marker and not (data := self._after_marker(data)):
            return []
        decoder = self._frames
        try:
            frames = decoder.feed(data)
        except FrameError:
            return self._cut([], len(data))
        if frames:
            self._echo = b""
        elif self._echo and self._echo in data:  # If two reads split it, the next one is found.
            return self._cut([], len(data))
        for frame in frames:
            if not is_intact(frame):
                return self._cut(frames[: frames.index(frame)], len(data))
        # A length that has grown would otherwise hold up the link until so many bytes have come.
        if decoder.pending_bytes >= _HEAD_BYTES:
            size, _, complement, _ = _HEAD.unpack(decoder.pending_head(_HEAD_BYTES))
            if size ^ _MASK != complement:
                return self._cut(frames, len(data))
        self.pending_bytes = decoder.pending_bytes
        return frames

    def _cut(self, intact: list[bytes], fed: int) -> list[bytes]:
        """Give up all after ``intact``, the first frames since the last ``fed`` bytes came."""
        began = self._position - fed - self.pending_bytes
        self._frames, self.pending_bytes = FrameDecoder(self.bytes_max), 0
        self.marker, self._skipped, self._echo = os.urandom(_MARKER_BYTES), b"", b""
        self._on_damage(began + sum(HEADER_BYTES + len(frame) for frame in intact), self.marker)
        return intact

    def _after_marker(self, data: bytes) -> bytes:
        skipped, found, rest = (self._skipped + data).partition(self.marker)
        self._skipped = skipped[-_MARKER_BYTES:]
        if found:
            self.marker, self._position = b"", len(rest)
        return rest


class SentFrames:
    """The last frames of a connection that nobody else would send again, with their offsets."""

    def __init__(self) -> None:
        self._older: list[tuple[int, bytes]] = []
        self._newer: list[tuple[int, bytes]] = []
        self._newer_bytes = 0
        self._forgotten = -1  # The offset of the last frame that is no longer kept.
        self.origin = 0  # Where the receiver's offsets begin: at the end of the last marker.

    def keep(self, offset: int, frame: bytes) -> None:
        """Keep a frame that is written at ``offset``."""
        if self._newer_bytes > _KEPT_BYTES_MAX:
            self.age()
        self._newer.append((offset, frame))
        self._newer_bytes += len(frame)

    def age(self) -> None:
        """Forget the frames from before the last call. Called once a second."""
        if self._older:
            self._forgotten = self._older[-1][0]
        self._older, self._newer, self._newer_bytes = self._newer, [], 0

    def take_from(self, offset: int) -> list[bytes] | None:
        """Remove and return the frames from the receiver's ``offset`` on; None if some are gone."""
        offset += self.origin
        if offset <= self._forgotten:
            return None
        kept, self._older, self._newer, self._newer_bytes = self._older + self._newer, [], [], 0
        return [frame for at, frame in kept if at >= offset]
