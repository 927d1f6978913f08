"""Generated parts of the manual pages about protocols: requests, errors, methods, examples."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator
from typing import Final

from raftd.service.access import RULES, Right
from raftd.state_machine.interface import StateMachine
from raftwire import Client, Kv, admin, limits
from raftwire.errors import Code
from raftwire.proto import admin_pb2 as wire
from tests.repo.mdoc import escape, example, sentences
from tests.repo.tree import ROOT

EXAMPLES: Final = ROOT / "man" / "src"

FIGURES: Final = {
    "protocol": admin.PROTOCOL_MAX,
    "pipeline": limits.ADMIN_PIPELINE_MAX,
    "response-bytes": limits.ADMIN_RESPONSE_BYTES_MAX,
    "timeout": f"{limits.REQUEST_TIMEOUT_MS // 1000} s",
    "timeout-max": f"{limits.REQUEST_TIMEOUT_MS_MAX // 60_000} minutes",
}
"""Numbers for the text of the pages."""

STREAMS: Final = ("log_read", "watch", "events", "snapshot_save")

_SPECIAL: Final = {
    "cancel": "End a stream, or the wait for an answer. A proposal is not withdrawn.",
    "member_change": "Change the members of the cluster; `kind` says how.",
    "wait": "Answer when a condition holds.",
}
"""Descriptions of the requests without a method of the client."""

_INNER: Final = ("read",)
"""Methods for internal use."""


def parts() -> dict[str, Callable[[], list[str]]]:
    """Return the functions that create the generated parts."""
    return {
        "admin-calls": lambda: list(_calls()),
        "admin-errors": lambda: list(_errors()),
        "admin-client": lambda: _example("admin_client"),
        "client-methods": lambda: list(_methods(Client)),
        "kv-methods": lambda: list(_methods(Kv)),
        "machine-methods": lambda: list(_methods(StateMachine)),
        "example-bank": lambda: _example("bank"),
        "example-blocking": lambda: _example("example_blocking"),
        "example-async": lambda: _example("example_async"),
    }


def _example(name: str) -> list[str]:
    return example((EXAMPLES / f"{name}.py").read_text())


def _methods(kind: type) -> Iterator[str]:
    yield ".Bl -tag -width Ds"
    for name, method in inspect.getmembers(kind, callable):
        if name.startswith("_") or name in _INNER:
            continue
        shown = []
        keyword_only = False
        for parameter in inspect.signature(method).parameters.values():
            if parameter.name in ("self", "timeout"):
                continue
            if parameter.kind is parameter.KEYWORD_ONLY and not keyword_only:
                keyword_only = True
                shown.append("*")
            if parameter.kind is parameter.VAR_KEYWORD:
                shown.append("**options")
            elif parameter.default is parameter.empty:
                shown.append(parameter.name)
            else:
                shown.append(f"{parameter.name}={parameter.default!r}")
        yield ".It Li " + escape(f"{name}({', '.join(shown)})").replace('"', '""').join('""')
        text = inspect.getdoc(method) or ""
        for n, block in enumerate(re.split(r"\n\s*\n", text)):
            if block.startswith(("Args:", "Raises:", "Yields:")):
                yield from _arguments(block)
            else:
                yield from [".Pp"] * (n > 0)
                yield from sentences(block.replace("``", "`"))
    yield ".El"


def _arguments(block: str) -> Iterator[str]:
    head, _, rest = block.partition("\n")
    if head == "Yields:":
        yield ".Pp"
        yield from sentences("Yields " + " ".join(rest.split()).replace("``", "`"))
        return
    yield ".Bl -tag -width Ds -compact"
    for item in re.split(r"\n(?=    \S)", rest):
        name, _, text = item.strip().partition(": ")
        yield f".It Li {name}"
        yield from sentences(text.replace("``", "`"))
    yield ".El"


def _calls() -> Iterator[str]:
    yield ".Bl -tag -width Ds -compact"
    for field in wire.Request.DESCRIPTOR.oneofs_by_name["body"].fields:
        name = field.name
        text = _SPECIAL.get(name) or inspect.getdoc(getattr(Client, name)) or ""
        yield f".It {field.number} Li {name}"
        yield from sentences(text.split("\n\n")[0].replace("``", "`"))
        notes = []
        if name in STREAMS:
            notes.append("A stream.")
        if RULES[name].right is not Right.READ:
            notes.append("Not for clients with read-only access.")
        yield from notes
    yield ".El"


def _errors() -> Iterator[str]:
    yield ".Bl -tag -width Ds -compact"
    for code in Code:
        facts = code.facts
        yield f".It Dv {code}"
        again = "retryable" if facts.retryable else "not retryable"
        after = f" after {facts.retry_after_ms} ms" if facts.retry_after_ms else ""
        hint = f": {facts.hint}" if facts.hint else ""
        yield escape(f"{facts.outcome}, {again}{after}{hint}.")
    yield ".El"
