"""``raftctl propose``, ``query``, ``outcome`` and ``read-index``."""

from __future__ import annotations

import binascii
import itertools
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from raftctl import stdin
from raftctl.command import argument, command, option
from raftctl.errors import CtlError, ExitCode, from_wire
from raftctl.files import PRESENT_FILE
from raftctl.options import BYTES, FROM_ONE
from raftctl.output import Rows, format_ms, printable
from raftctl.progress_bar import Count
from raftctl.session import Session
from raftwire import admin
from raftwire.admin import Call, Consistency, Proposed, Wait
from raftwire.errors import Code, Outcome
from raftwire.message_json import to_dict

if TYPE_CHECKING:
    from raftwire.client import Client
    from raftwire.proto.admin_pb2 import ProposeReply


_hex = option("--hex", "The data is hexadecimal.")
_base64 = option("--base64", "The data is base64.")
_machine = option(
    "--state-machine NAME",
    "The state machine to use.  [default: the cluster's default]",
    default="",
)


@command("propose")
def propose(
    session: Session,
    data: tuple[bytes, ...] = argument("[DATA...|-]", BYTES),
    file: Path | None = option("--file PATH", "Propose the content of a file.", PRESENT_FILE),
    stdin_lines: bool = option(
        "--stdin-lines",
        "Propose each line of standard input; stop at the first that is refused permanently.",
    ),
    text: bool = option(
        "--text", "With --stdin-lines: drop a byte order mark and carriage returns; accept UTF-16."
    ),
    hexadecimal: bool = _hex,
    base64: bool = _base64,
    machine: str = _machine,
    key: str = option(
        "--idempotency-key, --key TEXT",
        "A proposal that is repeated with the same idempotency key is applied once. Several "
        "proposals get TEXT/1, TEXT/2 and so on.",
        default="",
    ),
    count: int = option(
        "--count N", "Propose N times; {n} in DATA is replaced by the number.", FROM_ONE, default=1
    ),
    inflight: int = option(
        "--inflight N",
        "Send up to N proposals before the first is answered. Only 1 guarantees their order.",
        click.IntRange(1, 4096),
        default=64,
    ),
    wait: Wait = option(
        "--wait",
        "Return when the entry is applied, is committed, or has been accepted by a node.",
        click.Choice(["applied", "committed", "none"]),
        default="applied",
    ),
    expect_index: int | None = option(
        "--expect-index INDEX",
        "Refuse unless the entry gets this index, that is, unless nothing else was proposed.",
        FROM_ONE,
    ),
) -> None:
    """Append DATA to the replicated log, through any node.

    Returns when it is applied and prints its index and term. Exit code 0: applied, unless --wait is
    none. 1, 5 or 8: not applied. 6: unknown; propose it again with the same --idempotency-key, or
    look for it with `raftctl log show`.

    Each of several proposals has its own outcome. If one fails, others may have been applied,
    whatever the exit code; -o ndjson shows which. With --idempotency-key it is safe to repeat the
    whole command.

    To write to the key-value store, use `raftctl kv`.
    """
    sources = [bool(data), file is not None, stdin_lines]
    if sources.count(True) != 1:
        raise click.UsageError("give DATA, or - for standard input, or --file, or --stdin-lines")
    if data.count(b"-") > 1:
        raise click.UsageError("standard input can be read once: give - only once")
    if text and not stdin_lines:
        raise click.UsageError("--text goes with --stdin-lines")
    decode, out = _decoder(hexadecimal, base64), session.out
    if not key and session.given("key"):
        out.warn("--idempotency-key is empty, so a repeated proposal is applied again")
    if stdin_lines:
        if count > 1:
            out.warn("--count is not used with --stdin-lines; each line is proposed once")
        items = _decoded(stdin.lines(out.warn, as_text=text or hexadecimal or base64), decode)
    else:
        read = [decode(file.read_bytes(), str(file))] if file else []
        read += [decode(_given(each), "DATA") for each in data]
        if count == 1 and session.given("count") and any(b"{n}" in each for each in read):
            out.warn("{n} is only replaced with a --count above 1")
        if count == len(read) == 1:
            call = admin.propose(read[0], key, wait, expect_index or 0, state_machine=machine)
            _one(session, call, key)
            return
        items = _repeated(read, count)
    if expect_index:
        raise click.UsageError("--expect-index goes with a single proposal")
    _many(session, items, key, inflight, wait, machine)


def _one(session: Session, call: Call[ProposeReply], key: str) -> None:
    started = time.perf_counter()
    try:
        reply = session.call(call)
    except CtlError as error:
        if error.exit_code == ExitCode.OUTCOME_UNKNOWN:
            error.hint = _unknown_hint(session, key)
        elif call.request.state_machine in ("", "kv") and _is_no_kv_command(error):
            error.hint = (
                error.hint or "for kv, use raftctl kv; for the log, add --state-machine log"
            )
        raise
    fields = _fields(reply, key, time.perf_counter() - started)
    session.out.result(fields, _text(session, fields))


def _is_no_kv_command(error: CtlError) -> bool:
    if error.code != Code.REFUSED:
        return False
    # At cluster version 1 refusals have no reason code, and their text is fixed.
    reason = error.details.get("reason")
    return reason == "invalid" if reason else "the state machine 'kv'" in error.message


class _Tally:
    """The results of many proposals, in memory that does not grow with their number."""

    def __init__(self) -> None:
        self.started = time.perf_counter()
        self.ok = self.not_applied = self.unknown = 0
        self.worst: CtlError | None = None  # The first with an unknown outcome, else the first.
        self._times: Counter[float] = Counter()

    def applied(self, seconds: float) -> None:
        self.ok += 1
        self._times[float(f"{seconds:.3g}")] += 1

    def failed(self, error: CtlError) -> None:
        unknown = error.exit_code == ExitCode.OUTCOME_UNKNOWN
        if self.worst is None or (unknown and not self.unknown):
            self.worst = error
        self.unknown += unknown
        self.not_applied += not unknown

    def summary(self) -> dict[str, Any]:
        return {
            "ok": self.ok,
            "not_applied": self.not_applied,
            "unknown": self.unknown,
            "per_second": round(self.ok / (time.perf_counter() - self.started), 1),
            "p50_ms": self._percentile_ms(50),
            "p99_ms": self._percentile_ms(99),
        }

    def _percentile_ms(self, percent: int) -> float:
        left = self.ok * percent // 100
        for seconds, count in sorted(self._times.items()):
            left -= count
            if left < 0:
                return round(1000 * seconds, 2)
        return 0.0


def _many(
    session: Session,
    items: Iterator[bytes | None],
    key: str,
    inflight: int,
    wait: Wait,
    machine: str,
) -> None:
    """Propose the items; at a None, finish those before it, because the input has paused."""
    out, tally, results = session.out, _Tally(), Rows()
    numbers = itertools.count(1)
    stopped, paused = False, True
    unreadable: CtlError | None = None

    def until_pause() -> Iterator[tuple[bytes, str]]:
        nonlocal unreadable, paused
        try:
            for item in items:
                if stopped:
                    out.note("stopped: the rest of the input was not proposed")
                    return
                if item is None:
                    paused = True
                    return
                yield item, f"{key}/{next(numbers)}" if key else ""
        except CtlError as error:
            unreadable = error  # The proposals in flight are reported first.

    def answers(client: Client) -> Iterator[Proposed]:
        nonlocal paused
        while paused and not stopped:
            paused = False
            yield from client.propose_many(
                until_pause(),
                inflight=inflight,
                wait=wait,
                state_machine=machine,
                timeout=session.settings.deadline(),
            )
        if paused:
            out.note("stopped: the rest of the input was not proposed")

    printing = out.format == "ndjson" or bool(session.settings.verbose)
    with session.client() as client, Count(out, "proposed", printing=printing) as count:
        for position, answer in enumerate(answers(client)):
            session.note_answer()
            fields: dict[str, Any] = {"position": position}
            if answer.error is not None:
                failure = from_wire(answer.error)
                tally.failed(failure)
                stopped |= not failure.retryable or failure.exit_code == ExitCode.UNREACHABLE
                fields |= {"outcome": failure.outcome, "error": failure.as_dict()}
                out.note(f"{failure.outcome}: {failure.message} ({failure.code})")
            else:
                assert answer.reply is not None
                tally.applied(answer.took_s)
                count.update(tally.ok)
                fields |= _fields(answer.reply, answer.key, answer.took_s)
                if session.settings.verbose and not out.machine:
                    out.record(fields, _text(session, fields))
            if out.format == "ndjson":
                out.record(fields)
            elif out.machine:
                results.extend([fields])
    summary = tally.summary()
    error = _combined(tally, unreadable)
    if out.format == "json" and error is None:
        out.result({**summary, "results": results})
    elif not out.machine and not out.quiet:
        out.line(
            f"{tally.ok} ok, {tally.not_applied} not applied, {tally.unknown} unknown, "
            f"{summary['per_second']:.0f}/s p50 {summary['p50_ms']} p99 {summary['p99_ms']} ms",
            "bold",
        )
    if error is not None:
        error.data = {**summary, "results": results}
        raise error


def _combined(tally: _Tally, unreadable: CtlError | None) -> CtlError | None:
    """Return one error that sums up all failures, or None."""
    worst, failed = tally.worst, tally.not_applied + tally.unknown
    if unreadable is not None:
        unreadable.message += f" {tally.ok} proposals before it were applied, none after it."
        unreadable.outcome = Outcome.NOT_APPLIED
    if worst is None:
        return unreadable
    return CtlError(
        worst.code,
        f"{failed} of {failed + tally.ok} proposals failed; one of them: {worst.message}"
        + (f"; and {unreadable.message}" if unreadable else ""),
        hint=worst.hint,
        outcome=worst.outcome,
        retryable=worst.retryable,
    )


def _fields(reply: ProposeReply, key: str, took_s: float) -> dict[str, Any]:
    return {**to_dict(reply), "latency_ms": round(1000 * took_s, 2), "key": key}


def _text(session: Session, fields: dict[str, Any]) -> str:
    if session.out.quiet:
        return ""
    place = f"index={fields['index']} term={fields['term']} node={session.out.meta.node}"
    text = f"{fields['outcome']} {place}"
    if fields["deduplicated"]:
        text += " deduplicated"
    result = binascii.a2b_base64(fields["result_b64"])
    if result:
        text += f" result={printable(result)}"
    return f"{text} {fields['latency_ms']:.1f}ms"


def _unknown_hint(session: Session, key: str) -> str:
    again = f"raftctl propose --idempotency-key {key} ..." if key else "raftctl log show"
    settle = "propose it again with the same key" if key else "look for it"
    where = f" -s {session.settings.sockets[0]}" if session.settings.sockets else ""
    return f"it may still be applied; {settle}: {again}{where}"


def _decoded(
    lines: Iterator[bytes | None], decode: Callable[[bytes, str], bytes]
) -> Iterator[bytes | None]:
    numbers = itertools.count(1)
    return (None if line is None else decode(line, f"line {next(numbers)}") for line in lines)


def _repeated(items: list[bytes], count: int) -> Iterator[bytes]:
    for n in range(1, count + 1):
        for item in items:
            yield item.replace(b"{n}", str(n).encode()) if count > 1 else item


def _given(data: bytes) -> bytes:
    return stdin.read() if data == b"-" else data


def _decoder(hexadecimal: bool, base64: bool) -> Callable[[bytes, str], bytes]:
    """Return a function that decodes data; its second argument names the data in an error."""
    if hexadecimal and base64:
        raise click.UsageError("give either --hex or --base64")

    def decode(data: bytes, what: str) -> bytes:
        if not (hexadecimal or base64):
            return data
        try:
            # xxd and base64 wrap their output, and end it with a newline.
            digits = "".join(stdin.decoded(data, what).split())
            if hexadecimal:
                return bytes.fromhex(digits.lower().removeprefix("0x"))
            return binascii.a2b_base64(digits, strict_mode=True)
        except ValueError as error:
            name = "hex" if hexadecimal else "base64"
            raise CtlError("USAGE", f"{what} is not {name}: {error}.") from None

    return decode


@command("query")
def query(
    session: Session,
    data: bytes = argument("DATA|-", BYTES),
    hexadecimal: bool = _hex,
    base64: bool = _base64,
    machine: str = _machine,
    stale: bool = option("--stale", "Read the node's own state, which may be old."),
) -> None:
    """Query a state machine, and print its answer unchanged.

    The state machine defines the meaning of DATA. The read is linearizable unless --stale is given.
    """
    request = _decoder(hexadecimal, base64)(_given(data), "DATA")
    consistency: Consistency = "stale" if stale else "linearizable"
    reply = session.call(admin.query(request, consistency, state_machine=machine))
    session.out.result(reply, lambda: session.out.value(reply.result))


@command("outcome")
def outcome(session: Session, key: str = argument("KEY")) -> None:
    """Show whether the proposal with this idempotency key was applied.

    \b
    applied    it was applied, at the index that is printed
    refused    the state machine refused it
    not_seen   not applied so far; it may be in flight, so propose it again
    expired    the key is too old

    The cluster forgets old keys. Once it has, not_seen also prints an index: a proposal up to that
    index may have been applied although its key is not seen.
    """  # noqa: D301 - click reads the \b
    reply = session.call(admin.outcome(key))
    where = f" index={reply.index} term={reply.term}" if reply.index else ""
    if reply.state == "not_seen" and reply.forgotten_index:
        where = f" (keys first used up to entry {reply.forgotten_index} are forgotten)"
    session.out.result({"key": key, **to_dict(reply)}, f"{reply.state}{where}")


@command("read-index")
def read_index(session: Session) -> None:
    """Get a log index that is safe to read at.

    A node that has applied the log up to this index has every write that was acknowledged before
    the command. A majority confirms it, so the command also shows that the cluster has a quorum,
    without writing anything.
    """
    reply = session.call(admin.read_index())
    took = format_ms(reply.took_us / 1000)
    session.out.result(reply, f"index={reply.index} mode={reply.mode} took={took}")
