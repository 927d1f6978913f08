"""Notes why raftd stopped, beside its admin socket, where raftctl finds it.

The log of a service may not be readable for the user of raftctl.
"""

import contextlib
import json
import os
import time
from pathlib import Path

from raftwire import paths


def note_stop(socket: Path, status: int, reason: str, advice: str) -> None:
    """Write the note, if the socket's directory exists and is writable."""
    path = paths.stopped_path(os.path.abspath(socket))
    note = {
        "time_ms": time.time_ns() // 1_000_000,
        "status": status,
        "reason": reason,
        "advice": advice,
    }
    forget_stop(socket)
    # Others may write in the directory: following their symbolic link could overwrite any file.
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with contextlib.suppress(OSError), os.fdopen(os.open(path, flags, 0o644), "w") as file:
        os.fchmod(file.fileno(), 0o644)  # The directory's permissions restrict access.
        json.dump(note, file)


def forget_stop(socket: Path) -> None:
    """Remove the note, because the node is running."""
    with contextlib.suppress(OSError):
        os.unlink(paths.stopped_path(os.path.abspath(socket)))
