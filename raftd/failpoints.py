"""Failpoints: places where a test kills the process, as `kill -9` or a power cut would.

``RAFTD_FAIL=name:n`` sends the process SIGKILL when it reaches the failpoint ``name`` for the n-th
time, so no handler runs and no buffer is flushed. A line on standard error comes first, so that
tests can confirm the cause. Without the variable a failpoint costs one comparison, and ``python
-O`` ignores it.
"""

import os
import signal
from collections import Counter
from collections.abc import Iterable
from typing import Final

from raft import eraftpb

VARIABLE: Final = "RAFTD_FAIL"

PLACES: Final = {
    "persist": "a Ready is about to be written",
    "written": "it is written, not durable",
    "durable": "it is durable, nothing of it was sent",
    "apply": "committed entries are about to be applied",
    "applied": "they are applied in memory, not written",
    "answer": "what they changed is written, or durable in the log; no client was answered",
    "vote": "a vote is durable and about to be sent",
    "snapshot.begin": "a snapshot file is about to be made",
    "snapshot.write": "a chunk of it was written",
    "snapshot.rename": "it is durable under a temporary name",
    "snapshot.renamed": "it has its name; the directory is not durable",
    "snapshot.made": "it is complete",
    "snapshot.prune": "older ones are about to be removed",
    "compact.begin": "the log's beginning is about to be dropped",
    "compact.written": "it is dropped, not durable",
    "snapshot.chunk": "a chunk of a snapshot was received",
    "snapshot.received": "all of it was received and checked",
    "snapshot.stage": "a part of it was staged",
    "snapshot.staged": "all of it is staged, beside the active state",
    "snapshot.install": "it is about to become the active state",
    "snapshot.installed": "it is the active state, not durable",
    "address.applied": "a member's new address is applied in memory, not written",
}
"""The general failpoints, and the node's state when each is reached."""

_KINDS: Final = {
    eraftpb.BeginMembershipChange: "begin",
    eraftpb.FinalizeMembershipChange: "finalize",
    eraftpb.RollbackMembershipChange: "rollback",
}
_STEPS: Final = {
    "append": "is about to be written to the log; a leader has sent it already",
    "durable": "is durable in the log here; a follower has not acknowledged it yet",
    "apply": "is committed, and about to be applied",
    "applied": "is applied in memory, not written",
}

CHANGES: Final = {
    "change.propose": "a change was validated and is about to be appended",
    "change.seen": "a configuration is applied; links and waiting requests do not know it yet",
} | {
    f"{kind}.{step}": f"the entry of {kind!r} {happens}"
    for kind in _KINDS.values()
    for step, happens in _STEPS.items()
}
"""Failpoints that are reached only during a membership change."""

MIGRATION: Final = {
    "migrate.copy": "a part of the data of release 0.1a is converted, beside the old data",
    "migrate.built": "all of it is converted and durable",
    "migrate.committed": "the directory has the new format; the old database is still in its place",
    "migrate.moved": "a file or folder of the converted data was moved into its place",
    "migrate.removed": "the old database is removed or set aside",
    "migrate.replay": "entries of that release are applied in memory, not written",
}
"""Failpoints that are reached only with data of an earlier release."""

REPAIR: Final = {
    "repair.saved": "the differing state is saved as a backup",
    "repair.switch": "the majority's state is staged, and about to become the active one",
    "repair.switched": "it is the active state, not durable, and has not caught up",
}
"""Failpoints that are reached only while a member is repaired."""

_ALL: Final = PLACES | CHANGES | MIGRATION | REPAIR

_hits: Counter[str] = Counter()


def _parse(text: str) -> tuple[str, int]:
    name, _, times = text.partition(":")
    if name not in _ALL or not (times or "1").isdigit():
        raise SystemExit(
            f"raftd: {VARIABLE}={text}: write name:n, with a name of: {', '.join(_ALL)}"
        )
    return name, int(times or "1")


_name, _times = _parse(os.environ[VARIABLE]) if __debug__ and VARIABLE in os.environ else ("", 0)
_OF_A_CHANGE: Final = _name.partition(".")[0] in _KINDS.values()


def armed() -> str:
    """Return the name of the armed failpoint; empty outside tests."""
    return _name


def hit(name: str) -> None:
    """Pass a failpoint: kill the process if it is armed and its count is reached."""
    if name == _name:
        _hits[name] += 1
        if _hits[name] == _times:
            os.write(2, f"failpoint {name} hit {_times}\n".encode())
            os.kill(os.getpid(), signal.SIGKILL)


def hit_changes(step: str, entries: Iterable[eraftpb.Entry]) -> None:
    """Pass the failpoint of ``step`` for each membership change among ``entries``."""
    if not _OF_A_CHANGE:
        return
    for entry in entries:
        if entry.entry_type == eraftpb.EntryConfChange:
            kind = eraftpb.ConfChange.FromString(entry.data).change_type
            if kind in _KINDS:
                hit(f"{_KINDS[kind]}.{step}")
