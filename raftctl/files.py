"""Local files: how a command line names them, and how they are written."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from raftctl.errors import CtlError, from_file
from raftctl.stdin import decoded

if TYPE_CHECKING:
    from io import BufferedRandom

FILE: Final = click.Path(dir_okay=False, path_type=Path)
FOLDER: Final = click.Path(file_okay=False, path_type=Path)
PRESENT_FILE: Final = click.Path(dir_okay=False, exists=True, path_type=Path)


def read_text(path: Path) -> str:
    """Return the text of a file; a byte order mark chooses the encoding and is removed."""
    try:
        data = path.read_bytes()
    except OSError as error:
        raise from_file(path, error) from None
    return decoded(data, str(path))


@contextmanager
def new_file(path: Path, mode: int = 0o600) -> Iterator[BufferedRandom]:
    """Write a file; at the end of the ``with`` statement it replaces what had its name.

    It is complete and on disk under that name, or it is not there.
    """
    if path.exists() and not path.is_file():
        # Root could replace /dev/null.
        raise CtlError("FILE", f"{path} is not a regular file.")
    temporary = path.with_name(f".{path.name}.{os.getpid()}.part")
    try:
        # O_EXCL: a link that another user has put there would lead a key elsewhere.
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        with os.fdopen(os.open(temporary, flags, mode), "w+b") as stream:
            os.fchmod(stream.fileno(), mode)
            yield stream
            stream.flush()
            os.fsync(stream.fileno())
        temporary.replace(path)
        folder = os.open(path.absolute().parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)
    except OSError as error:
        raise from_file(path, error) from None
    finally:
        temporary.unlink(missing_ok=True)
