"""Tables of settings, metrics, events, limits, requests and error codes."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import re
from collections.abc import Iterator
from typing import Final

from man.tools.python import attribute_docs
from man.tools.text import PageError, code, heading, prose, table
from raftd.config.options import OPTIONS, Option
from raftd.consensus.causes import Cause
from raftd.service.access import RULES, Right
from raftd.state_machine.kv.refusals import Reason
from raftd.telemetry.events import NAMES
from raftd.web.metrics import _LABELS, TEXTS
from raftwire import Client
from raftwire.errors import Code
from raftwire.proto import admin_pb2

_STREAMS: Final = ("log_read", "watch", "events", "snapshot_save")

_REQUESTS_WITHOUT_METHOD: Final = {
    "cancel": "End a stream or a waiting request. Proposals and queries cannot be cancelled.",
    "member_change": "Change the members of the cluster; `kind` says how.",
    "wait": "Answer when a condition holds.",
}


def settings(level: int) -> Iterator[str]:
    """Yield one table for each section of raftd.toml."""
    for section in dict.fromkeys(option.section for option in OPTIONS):
        rows = [
            (
                code(option.key.partition(".")[2]),
                code(f"--{option.flag_name}"),
                default_of(option),
                "yes" if option.reload else "",
            )
            for option in OPTIONS
            if option.section == section
        ]
        yield heading(level, code(f"[{section}]"))
        yield table(("Key", "Flag", "Default", "Reloadable"), rows)


def default(_level: int, flag: str) -> Iterator[str]:
    """Yield the default of one of raftd's options, which is named without its dashes."""
    option = next((option for option in OPTIONS if option.flag_name == flag), None)
    if option is None:
        raise PageError(f"raftd has no option --{flag}")
    yield default_of(option)


def default_of(option: Option) -> str:
    """Return the default of an option as a code span, or "" if it has none."""
    if option.default in (None, "", (), {}):
        return ""
    shown = option.shown(option.default)
    return code(str(shown).lower() if isinstance(shown, bool) else shown)


def metrics(_level: int) -> Iterator[str]:
    """Yield the table of metrics."""
    rows = [
        (code(name), ", ".join(map(code, _LABELS[name])), prose(text))
        for name, text in TEXTS.items()
    ]
    yield table(("Metric", "Labels", "Meaning"), rows)


def causes(_level: int) -> Iterator[str]:
    """Yield the table of the causes of bad health."""
    yield table(("Cause", "Meaning"), [(code(cause), prose(cause.meaning)) for cause in Cause])


def kv_refusals(_level: int) -> Iterator[str]:
    """Yield the table of the reasons for which ``kv`` refuses a request."""
    texts = attribute_docs(Reason)
    if lacking := [reason.name for reason in Reason if reason.name not in texts]:
        raise PageError(f"{', '.join(lacking)} of kv's Reason needs a #: comment")
    yield table(("Reason", "Meaning"), [(code(one), prose(texts[one.name])) for one in Reason])


def events(_level: int) -> Iterator[str]:
    """Yield the table of log events."""
    rows = [(code(name), str(kind), prose(text)) for name, (kind, text) in NAMES.items()]
    yield table(("Event", "Kind", "Meaning"), rows)


def limits(_level: int, module_name: str = "raftwire.limits") -> Iterator[str]:
    """Yield the table of a module's documented numeric constants."""
    module = importlib.import_module(module_name)
    rows = []
    for name, text in attribute_docs(module).items():
        number = getattr(module, name)
        if name.isupper() and isinstance(number, int | float):
            # The value is shown with its unit.
            meaning = re.sub(r", (bytes|milliseconds)(?=[.;:,])", "", prose(text))
            rows.append((code(name), _with_unit(name, number), meaning))
    yield table(("Limit", "Value", "Meaning"), rows)


def _with_unit(name: str, number: float) -> str:
    words = name.upper().split("_")
    if "BYTES" in words:
        for unit, size in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
            if number and number % size == 0:
                return f"{int(number // size):,} {unit}"
        return f"{number:,} bytes"
    if "MS" in words:
        for unit, size in (("h", 3_600_000), ("min", 60_000), ("s", 1000)):
            if number and number % size == 0:
                return f"{int(number // size):,} {unit}"
        return f"{number:,g} ms"
    return f"{number:,g} s" if "SECONDS" in words else f"{number:,}"


def value(_level: int, dotted_name: str) -> Iterator[str]:
    """Yield a constant, with a unit if its name has BYTES, MS or SECONDS in it."""
    found = pkgutil.resolve_name(dotted_name)
    if isinstance(found, int | float):
        yield _with_unit(dotted_name.rpartition(".")[2], found)
    elif isinstance(found, str):
        yield prose(found)
    else:
        raise PageError(f"{dotted_name} is neither a number nor a string")


def admin_requests(_level: int) -> Iterator[str]:
    """Yield the table of the admin protocol's requests."""
    rows = []
    for field in admin_pb2.Request.DESCRIPTOR.oneofs_by_name["body"].fields:
        name = field.name
        method = getattr(Client, name, None)
        text = _REQUESTS_WITHOUT_METHOD.get(name) or (method and inspect.getdoc(method)) or ""
        notes = [prose(text.partition("\n\n")[0])]
        if name in _STREAMS:
            notes.append("A stream.")
        if (right := RULES[name].right) is not Right.READ:
            notes.append(f"Needs the right to {right.value}.")
        rows.append((code(name), str(field.number), " ".join(notes).strip()))
    yield table(("Request", "Field", "Meaning"), rows)


def admin_errors(_level: int) -> Iterator[str]:
    """Yield the table of error codes."""
    rows = []
    for error in Code:
        facts = error.facts
        retry = "yes" if facts.retryable else "no"
        if facts.retry_after_ms:
            retry = f"after {facts.retry_after_ms} ms"
        rows.append((code(error), code(facts.outcome), retry, prose(facts.hint or "")))
    yield table(("Code", "Outcome", "Retry", "Hint"), rows)
