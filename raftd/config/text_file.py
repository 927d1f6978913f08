"""Reads text files saved by editors on any operating system."""

import codecs
from pathlib import Path


def read_text(file: Path) -> str:
    """Read a file in UTF-8, or in UTF-16 with a byte order mark, and normalize its line endings.

    Raises:
        OSError: The file cannot be read.
        ValueError: It has another encoding; the message names the line.
    """
    data = file.read_bytes()
    utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8: save the file as UTF-8") from None
    if "\0" in text:
        raise ValueError("it has zero bytes, as UTF-16 has: save the file as UTF-8")
    return text.replace("\r\n", "\n").replace("\r", "\n")
