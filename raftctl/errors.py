"""The errors of raftctl and their exit codes."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from raftwire.errors import AdminError, Code, ExitCode, LocalError, Outcome, WireError

if TYPE_CHECKING:
    import click

__all__ = ["EXIT_MEANINGS", "CtlError", "ExitCode", "from_file", "from_usage", "from_wire"]

EXIT_MEANINGS: Final[dict[ExitCode, str]] = {
    ExitCode.OK: "Success.",
    ExitCode.FAILED: "Failed; nothing was applied.",
    ExitCode.USAGE: "The command line is wrong, or a confirmation is missing.",
    ExitCode.UNREACHABLE: "raftd cannot be reached, refuses access, or speaks another protocol.",
    ExitCode.PRECONDITION: "A precondition failed: membership, lag, a compacted log, a missing "
    "key or a comparison.",
    ExitCode.NO_LEADER: "No leader or no quorum; nothing was applied.",
    ExitCode.OUTCOME_UNKNOWN: "The outcome is unknown: the write may have been applied, or may "
    "still be. Also if the answer could not be printed.",
    ExitCode.CHECK_FAILED: "A check failed, or the awaited condition did not hold in time.",
    ExitCode.OVERLOADED: "Overloaded or full; retry later.",
    ExitCode.CORRUPT: "Data is damaged.",
    ExitCode.HOST_LIMIT: "Offline: a limit of open files, file size or memory is reached.",
    ExitCode.READ_ONLY: "Offline: the file system is read-only.",
    ExitCode.DISK: "Offline: the disk is full, or has failed.",
    ExitCode.DATA_CHANGED: "Offline: a running node changed its files while they were read.",
    ExitCode.FILE_PERMISSION: "Offline: permission to use a file is denied.",
    ExitCode.INTERRUPTED: "Interrupted with Ctrl-C.",
    ExitCode.BROKEN_PIPE: "The reader of standard output closed it.",
}
"""The meaning of each exit code, for ``--help`` and the manual."""

_OWN_EXIT: Final[dict[str, ExitCode]] = {
    "USAGE": ExitCode.USAGE,
    "NOT_CONFIRMED": ExitCode.USAGE,
    "CHECK_FAILED": ExitCode.CHECK_FAILED,
    "NOT_FOUND": ExitCode.PRECONDITION,
}
"""Exit codes of the error codes that only raftctl itself raises."""

_FIELDS: Final = ("code", "message", "hint", "outcome", "retryable", "retry_after_ms", "details")


class CtlError(AdminError):
    """A failure that is reported to the user, whether it comes from a node or from raftctl."""

    data: Mapping[str, Any] | None = None  # A partial result to show with the error.

    @cached_property
    def exit_code(self) -> ExitCode:
        return _OWN_EXIT.get(self.code) or super().exit_code

    def as_dict(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in _FIELDS}


def from_file(path: object, error: OSError) -> CtlError:
    """Return the error to report when a local file cannot be used."""
    return CtlError("FILE", f"{path}: {error.strerror or error}.")


def from_wire(error: WireError) -> CtlError:
    if isinstance(error, AdminError):
        reported = CtlError(error.code, error.message)
        vars(reported).update(vars(error))
        return reported
    if isinstance(error, LocalError):
        return CtlError("USAGE", f"{error}.")
    # Bytes that do not parse: the node may have carried out the request.
    return CtlError(
        Code.UNSUPPORTED_VERSION,
        f"raftd and raftctl do not understand each other: {error}.",
        outcome=Outcome.UNKNOWN,
    )


def from_usage(error: click.ClickException) -> CtlError:
    ctx = getattr(error, "ctx", None)
    hint = f"see: {ctx.command_path} --help" if ctx is not None else ""
    return CtlError("USAGE", error.format_message(), hint=hint)
