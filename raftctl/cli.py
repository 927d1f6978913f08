"""The command tree of raftctl, and the conversion of failures to exit codes."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Any, Final, NoReturn

import click

from raftctl.command import CONTEXT, Group
from raftctl.errors import EXIT_MEANINGS, CtlError, ExitCode, from_file, from_usage, from_wire
from raftctl.options import ENV_PREFIX, FORMATS, Settings, global_options
from raftwire.errors import Code, LocalError, LockLost, Outcome

SECTIONS: Final[dict[str, dict[str, str]]] = {
    "Data": {
        "propose": "Append to the replicated log.",
        "query": "Query a state machine.",
        "outcome": "Look up a proposal by its idempotency key.",
        "read-index": "Get a log index that is safe to read at.",
        "log": "Show and follow the replicated log.",
        "kv": "Use the key-value store.",
        "lock": "Run a command on one host at a time.",
        "elect": "Run a command on the winner of an election.",
        "lease": "Grant, renew, revoke and list leases.",
    },
    "Monitoring": {
        "status": "Show a node and the cluster as it sees it.",
        "progress": "Show the log position of each member.",
        "health": "Check the cluster's health (exit 7: not healthy).",
        "wait": "Wait for a condition, such as a leader.",
        "events": "Show recent events of a node, and follow them.",
        "metrics": "Print the node's metrics.",
        "top": "Show throughput, latency and lag, live.",
        "doctor": "Find problems, and say what to do.",
        "bench": "Measure throughput and latency.",
    },
    "Data on disk": {
        "snapshot": "Create, save, check and restore snapshots.",
        "compact": "Delete the beginning of a node's log.",
        "verify": "Compare the state of all members.",
        "repair": "Give an outvoted node the majority's state.",
        "offline": "Inspect the data of a stopped node.",
        "recover": "Recover from the permanent loss of a majority.",
    },
    "Leadership": {
        "campaign": "Make a node stand for election.",
        "transfer-leader": "Transfer leadership to another voter.",
        "step-down": "Transfer leadership to any suitable voter.",
    },
    "Membership": {"member": "Show and change the members of the cluster."},
    "Daemon": {
        "config": "Show a node's settings and their origin.",
        "loglevel": "Show or change a node's log level.",
        "reload": "Reload a node's settings and certificates.",
        "debug": "Collect data for a bug report.",
    },
    "Security": {"tls": "Make certificates for nodes and clients."},
    "Other": {
        "demo": "Run a cluster on this machine, for 30 seconds.",
        "version": "Show the versions of raftctl and the node.",
        "schema": "Print the JSON Schema of a command's answer.",
        "completion": "Print the completion script for a shell.",
    },
}


_SHARED: Final = {
    "about": ("version", "schema", "completion"),
    "config": ("loglevel", "reload"),
    "events": ("metrics",),
    "leadership": ("campaign", "transfer-leader", "step-down"),
    "lock": ("elect",),
    "log": ("compact",),
    "propose": ("query", "outcome", "read-index"),
    "status": ("progress", "health"),
}
"""Modules with several commands; all other commands have a module of their own name."""
_MODULES: Final = {command: module for module, found in _SHARED.items() for command in found}


class Root(Group):
    """The outermost group: its commands are imported when they are used."""

    def __init__(self, name: str, help: str, **attrs: Any) -> None:
        super().__init__(name, help, **attrs)
        self.sections = SECTIONS
        self._global = global_options(root=True)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Return the global options that precede a command."""
        return [*click.Group.get_params(self, ctx), *self._global]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.list_commands(ctx):
            return None
        name = cmd_name.replace("-", "_")
        module = import_module(f"raftctl.commands.{_MODULES.get(cmd_name, name)}")
        found: click.Command = getattr(module, name)
        return found

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the exit codes at the end of the help."""
        with formatter.section("Exit codes"):
            formatter.write_dl([(str(int(c)), text) for c, text in EXIT_MEANINGS.items()])


cli = Root(
    "raftctl",
    """Use and administer a raftd cluster.

    Without --socket, --id or --endpoint, the only node that runs on this host is used. Answers go
    to standard output, messages to standard error. --json prints one JSON object, also for errors.
    """,
    context_settings={**CONTEXT, "auto_envvar_prefix": ENV_PREFIX},
)
click.version_option(package_name="raftd", message="%(prog)s %(version)s")(cli)


def run(args: Sequence[str]) -> int:
    """Run raftctl and return its exit code; every failure has been reported."""
    from raftctl.output import Output, discard

    settings = Settings(output=_format_of(args))
    try:
        code = _run(list(args), settings)
        sys.stdout.flush()
    except BrokenPipeError:
        code = ExitCode.BROKEN_PIPE
        discard(sys.stdout)
    except OSError as error:
        discard(sys.stdout)
        failure = CtlError(
            "OUTPUT",
            f"the answer cannot be written to standard output: {error.strerror or error}.",
            hint="what the command was to change may have been changed",
            outcome=Outcome.UNKNOWN,
        )
        Output(color=settings.color).error(failure)
        code = failure.exit_code
    return code


def _run(args: list[str], settings: Settings) -> int:
    """Run raftctl; an OSError is one of standard output."""
    from raftctl.output import Output

    try:
        with cli.make_context("raftctl", args, obj=settings) as ctx:
            return cli.invoke(ctx) or ExitCode.OK
    except click.exceptions.Exit as stop:
        return stop.exit_code
    except getattr(click.exceptions, "NoArgsIsHelpError", ()) as error:  # From click 8.2 on.
        error.show(sys.stderr)
        return ExitCode.USAGE
    except KeyboardInterrupt, EOFError, click.Abort:
        return ExitCode.INTERRUPTED
    except Exception as error:
        failure = _failure(error)
        if failure is None:
            raise
    Output(settings.output, color=settings.color).error(failure)
    return failure.exit_code


def _failure(error: Exception) -> CtlError | None:
    """Convert an exception to the error to report; None if standard output has failed."""
    match error:
        case CtlError():
            return error
        case click.ClickException():
            return from_usage(error)
        case LocalError():
            # The request cannot be encoded, for example because a key is too long.
            return from_wire(error)
        case LockLost(deleted=deleted) if deleted:
            lost = CtlError(
                Code.PRECONDITION,
                f"{error}.",
                hint="",
                outcome=Outcome.UNKNOWN,
                details={"deleted": deleted},
            )
            lost.exit_code = ExitCode.PRECONDITION
            return lost
        case LockLost():
            return CtlError(Code.PRECONDITION, f"{error}.", hint="")
        case UnicodeEncodeError():
            return CtlError("USAGE", f"{error.object!r} is not valid UTF-8.")
        case FileNotFoundError(filename=None):
            return CtlError(
                "USAGE", "the working directory no longer exists.", hint="change to another one"
            )
        case OSError():
            return from_file(error.filename, error) if error.filename else None
    import traceback

    traceback.print_exception(error)
    return CtlError(
        "INTERNAL",
        f"this is a bug in raftctl: {type(error).__name__}: {error}.",
        hint="report it with the lines above",
    )


def _format_of(args: Sequence[str]) -> str:
    """Return the output format for errors in a command line that cannot be parsed.

    Once the command line is parsed, the parser's value replaces it.
    """
    found = os.environ.get(f"{ENV_PREFIX}_OUTPUT", "table")
    for before, arg in zip(["", *args], args, strict=False):
        if arg == "--":
            break
        if arg == "--json":
            found = "json"
        elif before in ("-o", "--output"):
            found = arg
        elif arg.startswith("--output="):
            found = arg.removeprefix("--output=")
        elif arg.startswith("-o") and len(arg) > 2:
            found = arg[2:]
    return found.lower() if found.lower() in FORMATS else "table"


def main() -> NoReturn:
    """Run raftctl on the process's arguments and exit; KeyboardInterrupt: it was interrupted."""
    if f"_{ENV_PREFIX}_COMPLETE" in os.environ:
        cli.main(prog_name="raftctl", obj=Settings())
    code = run(sys.argv[1:])
    if code == ExitCode.INTERRUPTED:
        raise KeyboardInterrupt
    sys.exit(code)
