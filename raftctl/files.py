"""Local files: argument types, reading text, and atomic writes."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from raftctl.errors import CtlError, from_file
from raftctl.stdin import decoded
from raftwire._folders import sync_dir, sync_parents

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
    """Write a file atomically; it replaces ``path`` at the end of the ``with`` statement.

    The file appears under that name only when it is complete and synced. Until then its path is
    the stream's ``name``.
    """
    if path.exists() and not path.is_file():
        # As root, the rename would replace a device such as /dev/null.
        raise CtlError("FILE", f"{path} is not a regular file.")
    temporary = path.with_name(f".{path.name}.{os.getpid()}.part")
    try:
        # Exclusive: a symbolic link planted by another user must not redirect a private key.
        with open(temporary, "x+b", opener=partial(os.open, mode=mode)) as stream:
            os.fchmod(stream.fileno(), mode)
            yield stream
            stream.flush()
            os.fsync(stream.fileno())
        temporary.replace(path)
        sync_dir(path.parent)
        sync_parents(path.parent)
    except OSError as error:
        raise from_file(path, error) from None
    finally:
        temporary.unlink(missing_ok=True)
