"""Names the conditions of a host that make a file operation fail although the data is intact."""

import errno
import os
from collections.abc import Mapping
from enum import Enum
from typing import Final


class HostFault(Enum):
    """Why the system refused a call.

    Attributes:
        status: The exit status of raftd and of the offline commands, from sysexits.h.
        text: What happened.
        advice: What to do.
    """

    DISK_FULL = (74, "the disk is full", "free space on it or raise its quota (df -h, df -i)")
    DISK_ERROR = (74, "the disk or the system has failed", "check the disk and its mount (dmesg)")
    READ_ONLY = (
        73,
        "the file system is read-only",
        "mount it for writing; if the kernel made it read-only after an error, check it first"
        " (dmesg)",
    )
    FILE_PERMISSION = (
        77,
        "permission is denied",
        "give the directory and all its files to the user that raftd runs as (ls -lR, chown -R)"
        " and let it enter the folders above (namei -l)",
    )
    LINK_LOOP = (
        74,
        "symbolic links form a loop, or one is in the place of a file",
        "correct the link (namei -l)",
    )
    HOST_LIMIT = (
        71,
        "a limit of the process or the host is reached",
        "raise the limit of open files, file size or memory (ulimit -a; LimitNOFILE= in systemd)",
    )

    def __init__(self, status: int, text: str, advice: str) -> None:
        self.status = status
        self.text = text
        self.advice = advice


_BY_NUMBER: Final = {
    errno.ENOSPC: HostFault.DISK_FULL,
    errno.EDQUOT: HostFault.DISK_FULL,
    errno.EIO: HostFault.DISK_ERROR,
    errno.ESTALE: HostFault.DISK_ERROR,
    errno.EBADMSG: HostFault.DISK_ERROR,  # ext4 and XFS: a wrong checksum of their own.
    getattr(errno, "EUCLEAN", errno.EIO): HostFault.DISK_ERROR,  # Linux: a damaged file system.
    errno.EROFS: HostFault.READ_ONLY,
    errno.EACCES: HostFault.FILE_PERMISSION,
    errno.EPERM: HostFault.FILE_PERMISSION,
    errno.EMFILE: HostFault.HOST_LIMIT,
    errno.ENFILE: HostFault.HOST_LIMIT,
    errno.EFBIG: HostFault.HOST_LIMIT,
    errno.ENOMEM: HostFault.HOST_LIMIT,
}
# Not a condition of the host: a loop has no exit status of its own, and salvage may skip it.
_WITH_LINK_LOOP: Final = {**_BY_NUMBER, errno.ELOOP: HostFault.LINK_LOOP}


def host_fault(error: BaseException | None) -> HostFault | None:
    """Return the condition of the host that caused ``error``, directly or not; None if none did."""
    return _find(error, _BY_NUMBER)


def explain(error: BaseException) -> HostFault:
    """Return the condition to report for a failed system call."""
    return _find(error, _WITH_LINK_LOOP) or HostFault.DISK_ERROR


def _find(error: BaseException | None, by_number: Mapping[int, HostFault]) -> HostFault | None:
    while error is not None:
        if isinstance(error, MemoryError):
            return HostFault.HOST_LIMIT
        if isinstance(error, OSError) and error.errno is not None:
            return by_number.get(error.errno)
        if type(error) is Exception or isinstance(error, OSError):
            # rocksdict raises these, with the system's words and without a number.
            text = str(error)
            return next((v for k, v in by_number.items() if os.strerror(k) in text), None)
        error = error.__cause__
    return None
