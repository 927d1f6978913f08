"""Reads standard input, which may have a byte order mark or CRLF, or be in UTF-16."""

from __future__ import annotations

import codecs
import io
import os
import stat
import sys
from collections.abc import Callable, Iterator
from typing import Any, Final

from raftctl.errors import CtlError

_UTF16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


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


def text() -> str:
    """Return all of standard input, with each line ended by a newline alone."""
    found = decoded(sys.stdin.buffer.read(), "standard input")
    return found.replace("\r\n", "\n").replace("\r", "\n")


def lines(warn: Callable[[str], None], *, as_text: bool) -> Iterator[bytes]:
    """Yield each line without its end.

    Args:
        warn: Called once for each kind of invisible byte that is kept.
        as_text: Yield UTF-8, without a byte order mark and carriage returns.
    """
    warned = False
    for number, line in enumerate(_text_lines() if as_text else _raw_lines(warn), 1):
        if not warned and not line.strip():
            warned = True
            warn(f"line {number} is blank, and counts like any other")
        yield line


def _raw_lines(warn: Callable[[str], None]) -> Iterator[bytes]:
    warned = False
    for number, raw in enumerate(sys.stdin.buffer, 1):
        if number == 1 and raw.startswith((codecs.BOM_UTF8, *_UTF16_MARKS)):
            warn("the input starts with a byte order mark, which is kept; --text drops it")
        if not warned and b"\r" in raw:
            warned = True
            warn(f"line {number} has a carriage return, which is kept; --text drops them")
        yield raw.removesuffix(b"\n")


def _text_lines() -> Iterator[bytes]:
    stream: Any = sys.stdin.buffer
    if not hasattr(stream, "peek"):  # A calling program may have replaced it with BytesIO.
        stream = io.BufferedReader(io.BytesIO(stream.read()))
    encoding = "utf-16" if stream.peek(2).startswith(_UTF16_MARKS) else "utf-8-sig"
    reader = io.TextIOWrapper(stream, encoding, "surrogateescape")
    try:
        for number, line in enumerate(reader, 1):
            try:
                yield line.removesuffix("\n").encode()
            except UnicodeEncodeError:
                raise CtlError("USAGE", f"line {number} is not UTF-8.") from None
    except UnicodeDecodeError:
        raise CtlError("USAGE", "standard input is not valid UTF-16.") from None
    finally:
        reader.detach()
