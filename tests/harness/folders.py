"""Where temporary data goes: in memory, or on a disk."""

import os
import shutil
from contextlib import suppress
from pathlib import Path


def fast_folder() -> str:
    """Return a folder for temporary files that lies in memory if there is enough space."""
    memory = "/dev/shm"
    if os.access(memory, os.W_OK) and shutil.disk_usage(memory).free > 4 * 2**30:
        return memory
    return "/tmp"


def disk_folder() -> str:
    """Return a folder for temporary files that lies on a disk, not in memory."""
    for folder in ("/tmp", "/var/tmp"):
        if _file_system(folder) not in ("tmpfs", "ramfs"):
            return folder
    return "/tmp"


def _file_system(folder: str) -> str:
    best, kind = "", ""
    for line in Path("/proc/mounts").read_text(encoding="utf-8").splitlines():
        _, mount, name, *_ = line.split()
        inside = folder == mount or folder.startswith(mount.rstrip("/") + "/")
        if inside and len(mount) >= len(best):
            best, kind = mount, name
    return kind


def copy_in_use(source: Path, target: Path, copy_function=shutil.copy) -> Path:
    """Copy a folder with an open database, whose obsolete files are deleted in the background."""

    def copy(file, to):
        with suppress(FileNotFoundError):
            copy_function(file, to)
            if not os.path.exists(to):  # A symbolic link to a file that has just gone.
                os.unlink(to)

    return shutil.copytree(source, target, copy_function=copy)
