"""One run of raftctl: its settings, its output, and its connection to a raftd."""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click
from click.core import ParameterSource

from raftctl.errors import CtlError, from_wire
from raftctl.options import Settings
from raftctl.output import Meta, Output
from raftwire.errors import Code, WireError

if TYPE_CHECKING:
    from raftwire.admin import Call
    from raftwire.client import Client

T = TypeVar("T")

_ANY_MEMBER: Final = ("kv", "lock", "elect", "lease", "propose")
"""Commands that may switch to the leader. The others are about the node that was named."""

_UNUSED: Final = {
    "sockets": "--socket is not used: this command asks no node",
    "endpoints": "--endpoint is not used: this command asks no node",
    "cacert": "--cacert is not used: it goes with an https:// --endpoint",
    "cert": "--cert is not used: it goes with an https:// --endpoint",
    "key_file": "--key-file is not used: it goes with an https:// --endpoint",
}
"""The warning for each option that a command has not used."""


class Session:
    """The settings, output and client of one command."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.out = Output(settings.output, color=settings.color, quiet=settings.quiet)
        self._client: Client | None = None

    def sockets(self) -> list[str]:
        """Return the admin sockets, or the URLs of the client ports, to try in order."""
        self.settings.used.update(("sockets", "endpoints"))
        sources = self.settings.sources
        variables = {name for name in sources if sources[name] is ParameterSource.ENVIRONMENT}
        flags = sources.keys() - variables
        by_flag = not flags.isdisjoint(("sockets", "id", "endpoints"))
        if "endpoints" in variables and variables & {"sockets", "id"} and not by_flag:
            raise click.UsageError(
                "RAFTCTL_ENDPOINT is set together with RAFTCTL_SOCKET or RAFTCTL_ID: unset one"
            )
        if self.settings.sockets or self.settings.endpoints:
            return list(self.settings.sockets or self.settings.endpoints)
        from raftwire import paths

        if self.settings.id is not None:
            return [paths.find_socket(self.settings.id)]
        found = paths.find_sockets()
        if len(found) > 1:
            # A node that was killed leaves its socket behind; only those that listen count.
            found = [path for path in found if _listens(path)] or found
        if len(found) == 1:
            return found
        if not found:
            places = ", ".join(paths.run_dirs())
            raise CtlError(
                Code.CONNECT,
                f"no raftd runs on this host: there is no socket in {places}.",
                hint="name its socket with --socket PATH; if it should run, raftctl doctor "
                "says why it does not; to try raftd, raftctl demo",
            )
        listed = "\n".join(f"  {path}" for path in found)
        raise click.UsageError(
            f"{len(found)} nodes run on this host; choose one with --id N or --socket PATH:\n"
            f"{listed}"
        )

    def new_client(self, endpoints: Sequence[str] = (), **options: Any) -> Client:
        """Return a client of these endpoints, by default of `sockets`, with the certificates."""
        from raftwire.client import Client

        endpoints = endpoints or self.sockets()
        if any(each.startswith("https://") for each in endpoints):
            options |= self._certificates()
        if self.settings.endpoints:
            options.setdefault("discover", self.settings.command in _ANY_MEMBER)
        client = Client(endpoints, **options)
        # At a terminal, a missing socket is more often a mistake than a restart.
        client.waits_for_restarts = self.settings.timeout is not None
        return client

    def _certificates(self) -> dict[str, str | None]:
        settings = self.settings
        if settings.cert is None:
            raise CtlError(
                "USAGE",
                "an https:// endpoint needs a client certificate.",
                hint="give --cacert, --cert and --key-file; raftctl tls issue-client makes them",
            )
        settings.used.update(("cacert", "cert", "key_file"))
        return {"cacert": settings.cacert, "cert": settings.cert, "key": settings.key_file}

    def given(self, parameter: str) -> bool:
        """Return whether a parameter of the command was given, and does not have its default."""
        source = click.get_current_context().get_parameter_source(parameter)
        return source not in (None, ParameterSource.DEFAULT)

    def warn_of_unused_options(self) -> None:
        """Warn of connection flags that the command has not used."""
        for name, why in _UNUSED.items():
            flag = self.settings.sources.get(name) is ParameterSource.COMMANDLINE
            if flag and name not in self.settings.used:
                self.out.warn(why)

    @contextmanager
    def client(self) -> Iterator[Client]:
        """Yield the shared client, and convert its errors to `CtlError`."""
        if self._client is None:
            self._client = self.new_client(
                timeout=self.settings.deadline(), no_forward=self.settings.no_forward
            )
        try:
            yield self._client
        except CtlError:
            raise
        except WireError as error:
            raise self._with_stop_reason(from_wire(error)) from error
        finally:
            self.note_answer()

    def call(self, call: Call[T], *, timeout: float = 5.0) -> T:
        """Send a request and return its answer; ``--timeout`` has priority over ``timeout``."""
        with self.client() as client:
            return client.call(call, self.settings.deadline(timeout))

    def stream(self, call: Call[T], *, timeout: float | None = None) -> Iterator[T]:
        """Send a request and yield its answers; the timeout applies to each."""
        given = self.settings.timeout
        with self.client() as client:
            yield from client.stream(call, timeout if given is None else given)

    def confirm(self, question: str) -> None:
        """Ask before something that cannot be undone; end the command unless the answer is yes."""
        if self.settings.yes:
            return
        if sys.stdin.isatty() and self.out.live:
            if click.confirm(question, default=False, err=True):
                return
            raise CtlError("NOT_CONFIRMED", "Nothing was done.", outcome="not_applied")
        raise CtlError(
            "NOT_CONFIRMED",
            f"{question} There is no terminal to ask on, so nothing was done.",
            hint="add --yes to confirm",
            outcome="not_applied",
        )

    def note_answer(self) -> None:
        last = self._client.last if self._client is not None else None
        if last is not None:
            old = self.out.meta
            self.out.meta = Meta(
                last.node or old.node, last.leader, last.term, last.cluster_id or old.cluster_id
            )

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def _with_stop_reason(self, error: CtlError) -> CtlError:
        """Add the reason why raftd stopped to a connection error."""
        socket_ = error.details.get("socket", "")
        if error.code == Code.CONNECT and socket_:
            note = why_stopped(socket_)
            if note is not None:
                error.message += f". It stopped because: {note['reason']}"
                error.hint = note["advice"] or "raftctl doctor says what to do"
        return error


def repeat(session: Session, seconds: float | None, show: Callable[[], None]) -> None:
    """Call ``show`` once, or every ``seconds`` until Ctrl-C; a terminal is redrawn in place."""
    if seconds is None:
        show()
        return
    out = session.out
    while True:
        if out.live:
            out.clear()
            out.line(f"every {seconds:g}s, Ctrl-C to stop - {time.strftime('%H:%M:%S')}", "dim")
        try:
            show()
        except CtlError as error:
            # The node may be restarting: report it and continue.
            session.close()
            out.error(error)
        out.stdout.flush()
        time.sleep(seconds)
        if not out.live and not out.machine:
            out.line()


def _listens(path: str) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(0.2)
        try:
            probe.connect(path)
        except OSError:
            return False
        return True


def why_stopped(path: str) -> dict[str, Any] | None:
    """Return the note that raftd left beside its admin socket when it stopped, or None.

    The note has ``time_ms``, ``status``, ``reason`` and ``advice``.
    """
    import json

    from raftwire import paths

    try:
        with open(paths.stopped_path(path), encoding="utf-8") as file:
            found = json.load(file)
        return {
            "time_ms": int(found["time_ms"]),
            "status": int(found["status"]),
            "reason": str(found["reason"]),
            "advice": str(found["advice"]),
        }
    except OSError, ValueError, KeyError, TypeError:
        return None
