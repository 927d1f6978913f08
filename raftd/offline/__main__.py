"""Entry point of the offline commands: show, check, restore, recover and salvage.

raftctl does not load RocksDB. For ``raftctl offline``, ``snapshot inspect``, ``snapshot restore``
and ``recover`` it runs ``python -m raftd.offline VERB``; see `raftd.offline.protocol`. The exit
status depends on the error.
"""

import json
import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from raft.errors import InvariantViolation
from raftd import open_files
from raftd.offline import backup, check, recover_steps, restore, salvage, show
from raftd.offline.opening import WrongNode
from raftd.offline.protocol import Arguments, Result, emit
from raftd.offline.recover import RecoveryRefused
from raftd.snapshot.format import SnapshotDamaged, SnapshotError, SnapshotRefused
from raftd.storage.host_faults import HostFault, explain, host_fault
from raftd.storage.identity import IdentityError, LaterFormat, NotInitialized, WrongStateMachine
from raftd.storage.kvstore import (
    CorruptionError,
    DataChanged,
    DataDirError,
    LockedError,
    StoreError,
)

VERBS: Final[Mapping[str, Callable[[Arguments], Result]]] = {
    "info": show.info,
    "log-dump": show.dump_log,
    "check": check.check,
    "salvage": salvage.run,
    "history": backup.history,
    "inspect": backup.inspect,
    "restore": restore.run,
    "collect": recover_steps.collect,
    "plan": recover_steps.plan,
    "apply": recover_steps.apply,
    "verify": recover_steps.verify,
}

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_PRECONDITION: Final = 4
EXIT_CORRUPT: Final = 9
EXIT_CHANGED: Final = 75

_ERRORS: Final[tuple[tuple[tuple[type[Exception], ...], str, int], ...]] = (
    ((LockedError,), "LOCKED", EXIT_PRECONDITION),
    ((DataChanged,), "DATA_CHANGED", EXIT_CHANGED),
    ((CorruptionError, SnapshotDamaged, InvariantViolation), "CORRUPT", EXIT_CORRUPT),
    ((NotInitialized, WrongStateMachine, LaterFormat), "PRECONDITION", EXIT_PRECONDITION),
    ((RecoveryRefused, WrongNode), "PRECONDITION", EXIT_PRECONDITION),
    # Any other identity error means that data was lost, which is as bad as a damaged block.
    ((IdentityError,), "CORRUPT", EXIT_CORRUPT),
    ((DataDirError, SnapshotRefused), "PRECONDITION", EXIT_PRECONDITION),
    ((OSError, StoreError, SnapshotError), "INTERNAL", EXIT_FAILED),
    ((KeyError, TypeError, ValueError), "USAGE", EXIT_USAGE),
    ((Exception,), "INTERNAL", EXIT_FAILED),
)


def main(argv: list[str]) -> int:
    """Run one command and return the exit status."""
    os.umask(0o077)
    open_files.raise_limit()  # Beside a running node, all its tables are kept open.
    try:
        arguments = json.load(sys.stdin)
        if "file" in arguments:
            # Open it before dropping privileges: the data's owner may be unable to read it.
            arguments["file"] = os.open(arguments["file"], os.O_RDONLY | os.O_CLOEXEC)
        _become_owner(arguments.get("data_dir"))
        emit("result", VERBS[argv[0]](arguments))
    except BrokenPipeError:
        return EXIT_FAILED
    except Exception as error:
        code, message, status = _report(error)
        emit("error", {"code": code, "message": message})
        return status
    return 0


def _report(error: Exception) -> tuple[str, str, int]:
    """Return the code, the message and the exit status for an error."""
    message = str(error) or type(error).__name__
    fault = None if isinstance(error, CorruptionError) else host_fault(error)
    cause = explain(error)
    if isinstance(error, OSError | MemoryError) and (fault or cause is HostFault.LINK_LOOP):
        message = f"{cause.text} ({message}); {cause.advice}"
    if fault is None:
        _, code, status = next(each for each in _ERRORS if isinstance(error, each[0]))
        return code, message, status
    return fault.name, message, fault.status


def _become_owner(data_dir: str | None) -> None:
    """If run as root, switch to the data's owner, so that the node can use the new files.

    For a directory that belongs to root, see `raftd.storage.group_volume`.
    """
    if data_dir is None or os.geteuid() != 0:
        return
    path = Path(data_dir).absolute()
    found = next(p for p in (path, *path.parents) if p.exists()).stat()
    if found.st_uid != 0:
        os.setgroups([])
        os.setgid(found.st_gid)
        os.setuid(found.st_uid)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
