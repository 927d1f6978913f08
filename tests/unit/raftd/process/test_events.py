"""Events: their documented names, their limits, and the log of admin requests."""

from __future__ import annotations

import ast
import asyncio
import io
import logging
from collections.abc import Iterator
from functools import cache
from unittest.mock import MagicMock

import pytest

from raftd.service.access import USERS_MAX, User
from raftd.service.audit import AuditLog
from raftd.telemetry.events import NAMES, EventLog
from raftd.telemetry.logger import _LineFormatter, _Values
from raftwire.proto.kv_pb2 import KvRange
from tests.repo.tree import Module, modules, within

SAYING = ("info", "warning", "error", "critical")


@cache
def constants() -> dict[str, str]:
    """Return the constants of raftd whose value is text."""
    found: dict[str, str] = {}
    for module in modules():
        if within(module.name, "raftd"):
            for node in module.tree.body:
                value = node.value if isinstance(node, ast.AnnAssign) else None
                if isinstance(value, ast.Constant) and isinstance(value.value, str):
                    assert isinstance(node, ast.AnnAssign)
                    found[ast.unparse(node.target)] = value.value
    return found


def said(module: Module) -> Iterator[tuple[str | None, str]]:
    """Yield the name (None if it is not a literal) and the position of each logged event."""
    for node in ast.walk(module.tree):
        if (
            isinstance(node, ast.Call)
            and isinstance(node.func, ast.Attribute)
            and node.func.attr in SAYING
            and ast.unparse(node.func.value).split(".")[-1] in ("log", "_log", "logger", "_logger")
        ):
            first = node.args[0]
            where = f"{module.label}:{node.lineno}"
            if isinstance(first, ast.Constant) and isinstance(first.value, str):
                yield first.value, where
            else:
                yield constants().get(ast.unparse(first)), where


#: Modules that log names which they get from others.
PASSED_ON = ("raftd.telemetry.logger",)
#: Packages that also log sentences for the program that embeds a node.
FOR_PROGRAMS = ("raftd.embed", "raftd.objects")


@pytest.mark.long
def test_the_documented_names_are_those_in_the_code() -> None:
    found: dict[str, str] = {}
    for module in modules():
        if within(module.name, "raftd", "raft") and module.name not in PASSED_ON:
            for name, where in said(module):
                if name not in NAMES and within(module.name, *FOR_PROGRAMS):
                    continue
                assert name is not None, f"{where}: an event's name is a text"
                found[name] = where
    unknown = {name: where for name, where in found.items() if name not in NAMES}
    assert not unknown, f"not in raftd.events.NAMES: {unknown}"
    assert set(NAMES) - set(found) - {"library"} == set()


def test_a_value_from_another_host_adds_no_line_and_steers_no_terminal() -> None:
    values = _Values(key="a\n\x1b[2Jb", n=1)
    arguments = ("client request", values)
    record = logging.LogRecord("raftd", logging.INFO, "", 0, "%s: %s", arguments, None)
    text = _LineFormatter(io.StringIO(), "console").format(record)
    assert text.endswith("key='a\\n\\x1b[2Jb' n=1")


def test_the_number_of_events_of_each_kind_is_limited() -> None:
    log = EventLog(lambda: 7, keep=3)
    for n in range(5):
        log.take("stopped", "info", {"n": n, "exc_info": object()})
    assert [event.sequence for event in log.after(0)] == [3, 4, 5]
    assert [event.sequence for event in log.after(4)] == [5]
    assert log.after(0)[0].fields == {"n": "2"}
    assert log.after(0)[0].kind == "life"
    log.take("admin request", "info", {})
    for _ in range(5):
        log.take("admin client refused", "warning", {})
    log.take("unknown", "info", {})
    assert [event.kind for event in log.after(5)] == ["security", *["refused"] * 3, "other"]


def test_a_new_event_wakes_followers() -> None:
    async def follow() -> int:
        log = EventLog(lambda: 0)
        waiting = asyncio.ensure_future(log.more(0))
        await asyncio.sleep(0)
        log.take("stopped", "info", {})
        async with asyncio.timeout(5):
            await waiting
            await log.more(0)
        return len(log.after(0))

    assert asyncio.run(follow()) == 1


@pytest.mark.long
def test_requests_are_logged_at_a_limited_rate_for_each_user() -> None:
    output, now = MagicMock(), [0.0]
    record = AuditLog(output, MagicMock(time=lambda: now[0]), "kv")

    def logged(name: str, times: int = 1) -> list[int]:
        output.reset_mock()
        for _ in range(times):
            record.bulk_range(User(0, 0, "write", name), KvRange())
            record.refused(User(0, 0, "write", name), "compact")
        writes = [call.kwargs.get("left_out", 0) for call in output.info.call_args_list]
        return writes + [call.kwargs["times"] for call in output.warning.call_args_list]

    assert logged("a", 15) == [0] * 10 + [1]
    assert logged("a") == []
    now[0] = 1.0
    assert logged("a") == [6]
    now[0] = 60.0
    assert logged("a") == [0, 17]
    for number in range(USERS_MAX):
        logged(f"job-{number}")
    assert logged("a") == [0, 1]


def test_refusals_are_counted_in_the_log_also_if_no_other_follows() -> None:
    output, now = MagicMock(), [0.0]
    loop = MagicMock(time=lambda: now[0])
    record = AuditLog(output, loop, "kv")

    def refuse(times: int) -> None:
        for _ in range(times):
            record.refused(User(0, 0, "ro", "a"), "compact")

    def logged() -> list[int]:
        return [call.kwargs["times"] for call in output.warning.call_args_list]

    refuse(5)
    while loop.call_at.called:
        now[0], check = loop.call_at.call_args.args
        loop.call_at.reset_mock()
        check()
    assert (logged(), now[0]) == ([1, 4], 60.0)
    refuse(3)
    record.close()
    assert logged() == [1, 4, 1, 2]


@pytest.mark.parametrize("name", sorted(NAMES))
def test_each_has_a_kind_and_a_meaning(name: str) -> None:
    kind, meaning = NAMES[name]
    assert kind in {
        "life",
        "election",
        "config",
        "snapshot",
        "peer",
        "storage",
        "limit",
        "security",
        "refused",
        "client",
    }
    assert meaning.endswith(".")


def test_a_lone_surrogate_is_escaped_so_that_the_events_can_be_sent() -> None:
    events = EventLog(lambda: 0)
    events.take("admin request", "info", {"verb": "\ud83d"})
    assert events.after(0)[0].fields == {"verb": r"\ud83d"}
