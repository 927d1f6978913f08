"""Masks an ``:authority`` that libnghttp2 would reject and servers of gRPC accept.

etcd's Go client 3.5.0 sends ``#initially=[ADDRESS;...]``. Nothing here uses the authority, so it is
replaced before the library sees it: by text of the same decoded length, which keeps the HPACK
tables of both sides in step (RFC 7541, 4.1). Whatever is not understood passes unchanged.
"""

import re
from functools import lru_cache
from typing import Final

from raftwire.limits import KIB

_PREFACE_BYTES: Final = 24
_FRAME_HEAD_BYTES: Final = 9
_FRAME_BYTES_MAX: Final = 16 * KIB
_HEADERS: Final = 0x1
_PADDED: Final = 0x8
_PRIORITY: Final = 0x20

_AUTHORITY_INDEX: Final = 1
_FIELDS_MAX: Final = 6
"""Pseudo-headers come first. There are four, and two updates of the table's size may precede."""
_TEXT_BYTES_MAX: Final = 2 * KIB

_PRINTABLE: Final = re.compile(rb"[ -~]*")
_REJECTED: Final = re.compile(rb'[ "#/<>?@\\^`{|}]')

_HUFFMAN_SYMBOLS: Final = {
    5: b"012aceiost",
    6: b" %-./3456789=A_bdfghlmnpru",
    7: b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: b"&*,;XZ",
    10: b'!"()?',
    11: b"'+|",
    12: b"#>",
    13: b"\0$@[]~",
    14: b"^}",
    15: b"<`{",
    19: b"\\",
}
"""The code of RFC 7541, appendix B, as far as it has printable characters, by the length of each
code in bits. It is canonical, so this order determines the codes."""


def _huffman_codes() -> dict[str, int]:
    codes, code, before = {}, 0, 0
    for length, symbols in _HUFFMAN_SYMBOLS.items():
        code, before = code << (length - before), length
        for symbol in symbols:
            codes[f"{code:0{length}b}"] = symbol
            code += 1
    return codes


_HUFFMAN: Final = _huffman_codes()


class AuthorityMask:
    """Filters the input of one connection.

    Attributes:
        needed: False once a first request has done without it. Then nothing is held back, and
            further input need not pass through here.
    """

    def __init__(self) -> None:
        self.needed = True
        self._has_masked = False
        self._input = bytearray()
        self._passing = _PREFACE_BYTES  # Bytes up to the next frame.

    def filter(self, data: bytes | bytearray) -> bytearray:
        """Return the input for the library; the start of a HEADERS frame waits for its end."""
        pending, output = self._input, bytearray()
        pending += data
        while self.needed:
            passed = min(self._passing, len(pending))
            output += pending[:passed]
            del pending[:passed]
            self._passing -= passed
            if len(pending) < _FRAME_HEAD_BYTES:
                return output
            size = int.from_bytes(pending[:3])
            end = _FRAME_HEAD_BYTES + size
            if pending[3] == _HEADERS and size <= _FRAME_BYTES_MAX:
                if len(pending) < end:
                    return output
                frame = bytes(pending[:end])
                pending[:end] = masked = _masked(frame)
                self.needed = self._has_masked = self._has_masked or masked != frame
                end = len(masked)
            self._passing = end
        return output + pending


def _masked(frame: bytes) -> bytes:
    """Return a HEADERS frame with an authority that the library accepts."""
    try:
        start, end = _find_authority(frame)
        text = _decoded(frame[start:end])
    except LookupError, ValueError:
        return frame
    if not (_REJECTED.search(text) and _PRINTABLE.fullmatch(text)):
        return frame
    rest = frame[3:start] + _literal(b"x" * len(text)) + frame[end:]
    size = 3 + len(rest) - _FRAME_HEAD_BYTES
    return size.to_bytes(3) + rest if size <= _FRAME_BYTES_MAX else frame


def _find_authority(frame: bytes) -> tuple[int, int]:
    """Return where the literal value of ``:authority`` is; LookupError if there is none."""
    flags = frame[4]
    at = _FRAME_HEAD_BYTES + bool(flags & _PADDED) + 5 * bool(flags & _PRIORITY)
    for _ in range(_FIELDS_MAX):
        first = frame[at]
        if first & 0x80 or first >> 5 == 1:  # An indexed field, or a size of the table.
            _, at = _integer(frame, at, 7 if first & 0x80 else 5)
            continue
        index, at = _integer(frame, at, 6 if first & 0x40 else 4)
        start = at if index else _string_end(frame, at)
        end = _string_end(frame, start)
        if index == _AUTHORITY_INDEX or (not index and _decoded(frame[at:start]) == b":authority"):
            return start, end
        at = end
    raise LookupError


def _integer(data: bytes, at: int, prefix_bits: int) -> tuple[int, int]:
    """Return an integer of HPACK, and where it ends."""
    most = (1 << prefix_bits) - 1
    if (value := data[at] & most) < most:
        return value, at + 1
    for count in (1, 2):
        value += (data[at + count] & 0x7F) << 7 * (count - 1)
        if data[at + count] < 0x80:
            return value, at + count + 1
    raise ValueError("larger than a frame")


def _string_end(data: bytes, at: int) -> int:
    size, at = _integer(data, at, 7)
    if size > _TEXT_BYTES_MAX or at + size > len(data):
        raise ValueError("too long")
    return at + size


@lru_cache(64)
def _decoded(string: bytes) -> bytes:
    """Return the text of a string of HPACK; ValueError unless `_HUFFMAN` has all its codes."""
    data = string[_integer(string, 0, 7)[1] :]
    if not string[0] & 0x80:
        return data
    bits, at, text = f"{int.from_bytes(data):0{8 * len(data)}b}", 0, bytearray()
    while len(bits) - at > 7 or "0" in bits[at:]:  # Up to seven ones are padding.
        codes = (bits[at : at + length] for length in _HUFFMAN_SYMBOLS)
        if (code := next(filter(_HUFFMAN.__contains__, codes), None)) is None:
            raise ValueError("not printable")
        text.append(_HUFFMAN[code])
        at += len(code)
    return bytes(text)


def _literal(text: bytes) -> bytes:
    """Return a text of less than 16 KiB as a string of HPACK, without the Huffman code."""
    if (rest := len(text) - 0x7F) < 0:
        return bytes([len(text)]) + text
    return bytes([0x7F, rest] if rest < 0x80 else [0x7F, 0x80 | rest & 0x7F, rest >> 7]) + text
