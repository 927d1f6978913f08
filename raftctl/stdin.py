"""Reads standard input, which may have a byte order mark or CRLF, or be in UTF-16."""

from __future__ import annotations

import codecs
import io
import os
import select
import stat
import sys
from collections.abc import Callable, Iterator
from typing import Any, Final

from raftctl.errors import CtlError

_UTF16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)

_CHUNK_BYTES: Final = 64 * 1024

_PAUSE_SECONDS: Final = 0.01
"""The input has paused if nothing arrives for this long."""


def has_input() -> bool:
    """Return whether piped or redirected input is waiting, without reading any of it."""
    stream = sys.stdin.buffer
    try:
        if stream.seekable():
            position = stream.tell()
            return stream.seek(0, os.SEEK_END) > stream.seek(position)
        if not stat.S_ISFIFO(os.fstat(stream.fileno()).st_mode):
            return False
        import fcntl
        import termios

        return any(fcntl.ioctl(stream.fileno(), termios.FIONREAD, bytes(4)))
    except OSError:
        return False


def decoded(data: bytes, what: str) -> str:
    """Return text that is in UTF-8, or in UTF-16 with a byte order mark."""
    try:
        return data.decode("utf-16" if data.startswith(_UTF16_MARKS) else "utf-8-sig")
    except UnicodeDecodeError as error:
        message = f"{what} is not UTF-8: see byte {error.start + 1}."
        raise CtlError("USAGE", message, hint="save it as UTF-8") from None


def read() -> bytes:
    """Return all of standard input."""
    return b"".join(filter(None, _chunks()))


def text() -> str:
    """Return all of standard input, with each line ended by a newline alone."""
    found = decoded(read(), "standard input")
    return found.replace("\r\n", "\n").replace("\r", "\n")


def lines(warn: Callable[[str], None], *, as_text: bool) -> Iterator[bytes | None]:
    """Yield each line without its end, and None before waiting for more input.

    Args:
        warn: Called once for each kind of invisible byte that is kept.
        as_text: Yield UTF-8, without a byte order mark and carriage returns.
    """
    number, blank, carriage_return = 0, False, False
    for line in _split(_as_utf8(_chunks()) if as_text else _chunks()):
        if line is None:
            yield None
            continue
        number += 1
        if as_text:
            _check_utf8(line, number)
        elif number == 1 and line.startswith((codecs.BOM_UTF8, *_UTF16_MARKS)):
            warn("the input starts with a byte order mark, which is kept; --text drops it")
        if not carriage_return and b"\r" in line:
            carriage_return = True
            warn(f"line {number} has a carriage return, which is kept; --text drops them")
        if not blank and not line.strip():
            blank = True
            warn(f"line {number} is blank, and counts like any other")
        yield line


def _check_utf8(line: bytes, number: int) -> None:
    try:
        line.decode()
    except UnicodeDecodeError:
        raise CtlError("USAGE", f"line {number} is not UTF-8.") from None


def _chunks() -> Iterator[bytes | None]:
    """Yield the input as it arrives, and None before waiting for more."""
    stream: Any = sys.stdin.buffer
    while True:
        if _has_paused(stream):
            yield None
            # The parent may have left it non-blocking; reading nothing would look like its end.
            select.select([stream], [], [])
        if not (chunk := stream.read1(_CHUNK_BYTES)):
            return
        yield chunk


def _has_paused(stream: Any) -> bool:
    try:
        return not select.select([stream], [], [], _PAUSE_SECONDS)[0]
    except io.UnsupportedOperation:  # A calling program has replaced it with BytesIO.
        return False


def _as_utf8(chunks: Iterator[bytes | None]) -> Iterator[bytes | None]:
    """Convert text to UTF-8 with newlines; bytes that are not UTF-8 stay as they are."""
    decoder: io.IncrementalNewlineDecoder | None = None
    try:
        for chunk in chunks:
            if chunk is None:
                yield None
                continue
            if decoder is None:
                encoding = "utf-16" if chunk.startswith(_UTF16_MARKS) else "utf-8-sig"
                characters = codecs.getincrementaldecoder(encoding)("surrogateescape")
                decoder = io.IncrementalNewlineDecoder(characters, translate=True)
            yield decoder.decode(chunk).encode(errors="surrogateescape")
        if decoder is not None:
            yield decoder.decode(b"", final=True).encode(errors="surrogateescape")
    except UnicodeDecodeError:
        raise CtlError("USAGE", "standard input is not valid UTF-16.") from None


def _split(chunks: Iterator[bytes | None]) -> Iterator[bytes | None]:
    begun = bytearray()
    for chunk in chunks:
        if chunk is None:
            yield None
            continue
        *ended, rest = chunk.split(b"\n")
        for line in ended:
            yield bytes(begun) + line
            begun.clear()
        begun += rest
    if begun:
        yield bytes(begun)
