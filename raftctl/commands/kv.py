"""``raftctl kv``: the key-value store."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any

import click

from raftctl import stdin
from raftctl.command import Group, argument, command, option
from raftctl.commands.kv_txn import TxnParser
from raftctl.errors import CtlError
from raftctl.options import BYTES, DURATION, ENV_PREFIX, FROM_ONE
from raftctl.output import Rows, format_ms, printable
from raftctl.progress_bar import Count
from raftctl.session import Session
from raftwire import admin, kv as wire
from raftwire.admin import Consistency
from raftwire.errors import Code
from raftwire.kv_methods import result_of
from raftwire.limits import COUNT_MAX, NUMBER_MAX
from raftwire.message_json import to_dict
from raftwire.proto import kv_pb2
from raftwire.proto.admin_pb2 import ProposeReply

kv = Group(
    "kv",
    """Use the key-value store, which every cluster has.

    Reads are linearizable by default. Each change of the store increases its revision, as in etcd.
    """,
)


_consistency = option(
    "--consistency",
    "stale reads the node's own state, and prints its maximum age. lease is the same as "
    "linearizable: raftd --read-mode decides whether read leases are used.",
    click.Choice(["linearizable", "lease", "stale"]),
    default="linearizable",
)
_max_stale = option(
    "--max-stale TIME",
    "With stale: the maximum age. An older state is confirmed by the leader first.",
    DURATION,
)
_key_option = option(
    "--idempotency-key, --key TEXT",
    "A write that is repeated with the same idempotency key is applied once.",
    default="",
)
_fenced = option(
    "--fenced", "Under raftctl lock or elect: write only if the lock is still held, else exit 4."
)
_at_revision = option("--rev N", "Read at this revision, if the history still has it.", FROM_ONE)


@command("put", kv)
def put(
    session: Session,
    key: bytes = argument("KEY", BYTES),
    value: bytes = argument("VALUE|-", BYTES),
    lease: int | None = option("--lease ID", "Delete the key when this lease ends.", FROM_ONE),
    prev: bool = option("--prev", "Also show the value that was replaced."),
    fenced: bool = _fenced,
    idempotency: str = _key_option,
) -> None:
    """Set KEY to VALUE; - reads the value from standard input, byte for byte."""
    command = wire.put(key, _value(value), lease=lease or 0, prev=prev)
    result, data = _apply(session, command, idempotency, fenced)
    _done(session, data | _pairs(result), result)


@command("get", kv)
def get(
    session: Session,
    key: bytes = argument("KEY", BYTES),
    consistency: Consistency = _consistency,
    max_stale: float | None = _max_stale,
    rev: int | None = _at_revision,
) -> None:
    """Print the value of KEY unchanged; exit 4 if the key does not exist."""
    while True:
        reply, facts = _query(session, wire.get(key, rev=rev or 0), consistency, max_stale, rev)
        # With --rev, the node searches a bounded part of the history for each answer.
        if reply.kvs or not reply.more:
            break
    _note_age(session, facts)
    if not reply.kvs:
        message = f"there is no key {printable(key)!r} at revision {rev or reply.revision}."
        raise CtlError("NOT_FOUND", message)
    found = reply.kvs[0]
    data = {"revision": rev or reply.revision, **facts, "kv": to_dict(found)}
    session.out.result(data, lambda: session.out.value(found.value))


@command("del", kv)
def delete(
    session: Session,
    key: bytes = argument("KEY", BYTES),
    prefix: bool = option("--prefix", "Delete every key that starts with KEY."),
    range_end: bytes | None = option("--to KEY2", "Delete the keys from KEY up to KEY2.", BYTES),
    prev: bool = option("--prev", "Also show the value that was deleted; for a single key."),
    atomic: bool = option("--atomic", "Refuse a range that is too large for one revision."),
    fenced: bool = _fenced,
    idempotency: str = _key_option,
) -> None:
    """Delete KEY, a range or a prefix, and print how many keys were deleted.

    Up to 10,000 keys are deleted at once, in one revision. More are deleted in batches; if the
    command fails midway, repeat it.
    """
    if prefix and range_end:
        raise click.UsageError("give either --prefix or --to")
    if prev and (prefix or range_end):
        raise click.UsageError("--prev goes with a single key; list a range with kv range")
    _check_end(session, key, range_end)
    _check_idempotency_key(session, idempotency)
    if prefix and not key:
        session.confirm("Delete all keys of the store?")
    with session.client() as client, Count(session.out, "keys deleted") as count:
        result = client.kv.delete(
            key,
            range_end or b"",
            prefix=prefix,
            prev=prev,
            atomic=atomic,
            progress=count.update,
            fence=_fence() if fenced else None,
            idempotency_key=idempotency or None,
        )
        assert client.last is not None
        data = _written(client.last.propose, result) | _pairs(result)
    batches = f", in {len(result.parts)} batches" if result.parts else ""
    human = f"deleted {result.deleted}, revision {result.revision}{batches}"
    session.out.result(data, [human, *_previous(result)])


@command("cas", kv)
def cas(
    session: Session,
    key: bytes = argument("KEY", BYTES),
    value: bytes | None = argument("[VALUE|-]", BYTES),
    expect: bytes | None = option("--expect VALUE", "Only if this is the current value.", BYTES),
    rev: int | None = option(
        "--rev N", "Only if the key was last changed at this revision.", FROM_ONE
    ),
    absent: bool = option("--absent", "Only if the key does not exist."),
    present: bool = option("--present", "Only if the key exists."),
    delete_: bool = option("--delete", "Delete the key instead of setting it."),
    fenced: bool = _fenced,
    idempotency: str = _key_option,
) -> None:
    """Compare and swap: set KEY to VALUE if a condition holds; exit 4 if it does not."""
    if [expect is not None, rev is not None, absent, present].count(True) != 1:
        raise click.UsageError("give one of --expect, --rev, --absent, --present")
    if (value is None) != delete_:
        raise click.UsageError("give either VALUE or --delete")
    command = wire.cas(
        key,
        None if value is None else _value(value),
        expect_value=expect,
        expect_revision=rev,
        expect_absent=absent,
        expect_present=present,
    )
    result, data = _apply(session, command, idempotency, fenced)
    now = wire.current(result)
    data |= {"prev": None, "current": to_dict(now) if now is not None else None}
    if not result.succeeded:
        is_now = "the key does not exist"
        if now is not None:
            is_now = f"it is {printable(now.value)!r}, last changed at revision {now.mod_revision}"
        raise CtlError(
            Code.PRECONDITION,
            f"{printable(key)!r} does not meet the condition: {is_now}.",
            details={"revision": str(result.revision)},
        )
    _done(session, data, result)


@command("txn", kv)
def txn(
    session: Session,
    conditions: tuple[str, ...] = option(
        "--if CONDITION",
        "'FIELD KEY OP OPERAND'. FIELD is version, create, mod, lease or value; OP is =, !=, < or "
        ">. May be repeated.",
        multiple=True,
    ),
    success: tuple[str, ...] = option(
        "--then STEP", "A step to run if all conditions hold. May be repeated.", multiple=True
    ),
    failure: tuple[str, ...] = option(
        "--else STEP", "A step to run if a condition fails. May be repeated.", multiple=True
    ),
    fenced: bool = _fenced,
    idempotency: str = _key_option,
) -> None:
    """Run a transaction: check conditions, then run one of two lists of steps atomically.

    A STEP is "put KEY VALUE [LEASE]", "del KEY" or "get KEY". All changes have one revision. A key
    that does not exist has version 0:

    \b
      raftctl kv txn --if 'version seat = 0' --then 'put seat me' --else 'get seat'

    Quote words with spaces as in a shell. A JSON object or array needs no quotes. The output begins
    with "then" or "else"; the exit code is 0 for both.

    Without --if, --then and --else, the transaction is read from standard input as etcdctl reads
    it: conditions, an empty line, the steps if they hold, an empty line, the other steps.
    """  # noqa: D301 - click reads the \b
    parser = TxnParser(session.out.warn)
    if conditions or success or failure:
        if stdin.has_input():
            session.out.warn("standard input is not read when --if, --then or --else is given")
        command = parser.parts(conditions, success, failure)
    else:
        command = parser.script("" if sys.stdin.isatty() else stdin.text())
    result, data = _apply(session, command, idempotency, fenced)
    if cut := sum(part.range.more and not part.range.kvs for part in result.parts):
        session.out.warn(f"{cut} of the keys to get exist, but do not fit into the answer")
    data["results"] = [
        {
            "deleted": part.deleted,
            "kvs": [to_dict(pair) for pair in part.range.kvs],
            "more": part.range.more,
        }
        for part in result.parts
    ]

    def human() -> None:
        session.out.line(f"{'then' if result.succeeded else 'else'}, revision {result.revision}")
        for part in result.parts:
            for pair in part.range.kvs:
                session.out.line(f"{printable(pair.key)} {printable(pair.value)}")

    session.out.result(data, human)


@command("range", kv)
def range_(
    session: Session,
    prefix: bytes = argument("[PREFIX]", BYTES, default=b""),
    range_end: bytes | None = option(
        "--to KEY", "List the keys from PREFIX up to KEY instead.", BYTES
    ),
    limit: int | None = option("-n, --limit N", "At most N keys.", FROM_ONE),
    keys_only: bool = option("--keys-only", "Do not print the values."),
    count_only: bool = option("--count-only", "Only print the number of keys."),
    consistency: Consistency = _consistency,
    max_stale: float | None = _max_stale,
    rev: int | None = _at_revision,
) -> None:
    """List the keys that start with PREFIX, in order; without PREFIX all keys.

    A large range is read in pages, which may be of different revisions unless --rev is given.
    """
    out = session.out
    _check_end(session, prefix, range_end)
    if count_only and (limit or keys_only):
        out.warn("--count-only counts all keys; --limit and --keys-only are not used")
        limit = None
    data: dict[str, Any] = {}

    def pages() -> Iterator[kv_pb2.KvQueryResult]:
        after, done = b"", 0
        printing = not count_only and out.format != "json"
        with Count(out, "keys", printing=printing) as count:
            while True:
                query = wire.range_(
                    prefix,
                    range_end,
                    limit=min(limit - done, COUNT_MAX) if limit else 0,
                    after=after,
                    keys_only=keys_only,
                    count_only=count_only,
                    rev=rev or 0,
                )
                page, facts = _query(session, query, consistency, max_stale, rev)
                _keep_oldest(data, {"revision": rev or page.revision, **facts})
                yield page
                done += page.count if count_only else len(page.kvs)
                count.update(done)
                if not page.more or (limit and done >= limit):
                    return
                after = page.next

    pairs = (pair for page in pages() for pair in page.kvs)
    if count_only:
        total = sum(page.count for page in pages())
        out.result(data | {"count": total}, str(total))
    elif out.format == "json":
        rows = Rows()
        for page in pages():
            rows.extend(map(to_dict, page.kvs))
        out.result(data | {"kvs": rows})
    elif out.format == "ndjson":
        out.result({"kvs": map(to_dict, pairs)}, rows="kvs")
    elif keys_only:
        out.result({}, (printable(pair.key) for pair in pairs))
    else:
        cells = ([printable(p.key), p.mod_revision, printable(p.value)] for p in pairs)
        out.table(["KEY", "REVISION", "VALUE"], cells)
    _note_age(session, data)


@command("watch", kv)
def watch(
    session: Session,
    key: bytes = argument("[KEY]", BYTES, default=b""),
    prefix: bool = option("--prefix", "Watch every key that starts with KEY."),
    rev: int | None = option("--rev N", "Start at this revision.", FROM_ONE),
) -> None:
    """Follow changes of KEY, or of all keys, until Ctrl-C.

    If the connection ends, the watch resumes after the last change, through any member.
    """
    out = session.out
    out.exit_when_reader_closes()
    with session.client() as client:
        for event in client.kv.watch(key, prefix=prefix or not key, start_revision=rev or 0):
            pair = event.kv
            text = f"{out.style('put', 'green')} {printable(pair.key)} {printable(pair.value)}"
            if event.type == kv_pb2.KvWatchEvent.DELETE:
                text = f"{out.style('del', 'red')} {printable(pair.key)}"
            data = {"revision": pair.mod_revision, **to_dict(event)}
            out.record(data, f"{pair.mod_revision:>6} {text}")


@command("compact", kv)
def compact(session: Session, revision: int = argument("REVISION", FROM_ONE)) -> None:
    """Delete the history before REVISION; watches and reads cannot go back beyond it.

    Current keys and values stay. The store also does this by itself; see --history-entries in
    raftd(8).
    """
    result, data = _apply(session, wire.compact(revision), admin.new_key())
    _done(session, data, result)


def _value(given: bytes) -> bytes:
    return stdin.read() if given == b"-" else given


def _check_end(session: Session, key: bytes, end: bytes | None) -> None:
    if end == b"":
        session.out.warn(f"--to is empty, so the range is the one key {printable(key)!r}")
    elif end is not None and end <= key:
        session.out.warn(f"the range is empty: {printable(end)!r} is not after {printable(key)!r}")


def _check_idempotency_key(session: Session, key: str) -> None:
    if not key and session.given("idempotency"):
        session.out.warn("--idempotency-key is empty, so a repeated command is applied again")


def _done(session: Session, data: dict[str, Any], result: kv_pb2.KvResult) -> None:
    again = " deduplicated" if data["deduplicated"] else ""
    human = f"ok revision={data['revision']} index={data['index']}{again}"
    session.out.result(data, [human, *_previous(result)])


def _previous(result: kv_pb2.KvResult) -> list[str]:
    return [f"was {printable(pair.value)}" for pair in result.prev]


def _pairs(result: kv_pb2.KvResult) -> dict[str, Any]:
    """Return the JSON fields that put and del share with cas; only cas sets ``current``."""
    return {"prev": next(map(to_dict, result.prev), None), "current": None}


def _written(reply: ProposeReply, result: kv_pb2.KvResult) -> dict[str, Any]:
    return to_dict(reply, drop=frozenset({"result"})) | {
        "revision": result.revision,
        "succeeded": result.succeeded,
        "deleted": result.deleted,
    }


def _fence() -> wire.Fence:
    key, token = (os.environ.get(f"{ENV_PREFIX}_{name}", "") for name in ("LOCK_KEY", "TOKEN"))
    if not key or not token.isdecimal():
        raise click.UsageError("--fenced works only in a command that raftctl lock or elect runs")
    return wire.Fence(os.fsencode(key), int(token))


def _apply(
    session: Session, command: bytes, key: str, fenced: bool = False
) -> tuple[kv_pb2.KvResult, dict[str, Any]]:
    _check_idempotency_key(session, key)
    fence = _fence() if fenced else None
    command = wire.fenced(command, fence) if fence else command
    call = admin.propose(command, key).for_machine("kv")
    reply, result = session.call(call.returning(lambda reply: (reply, result_of(reply))))
    result = wire.unfenced(result, fence) if fence else result
    return result, _written(reply, result)


def _keep_oldest(data: dict[str, int], page: Mapping[str, int]) -> None:
    """Describe a range by its oldest page: a watch from the next revision misses no change."""
    for name, value in page.items():
        oldest = max if name == "stale_ms" else min
        data[name] = oldest(data.get(name, value), value)


def _note_age(session: Session, facts: Mapping[str, int]) -> None:
    if "stale_ms" in facts:
        known = facts["stale_ms"] < NUMBER_MAX
        age = f"up to {format_ms(facts['stale_ms'])} old" if known else "not known how old"
        session.out.note(f"as of index {facts['index']}, {age}")


def _query(
    session: Session,
    query: bytes,
    consistency: Consistency,
    max_stale: float | None,
    rev: int | None,
) -> tuple[kv_pb2.KvQueryResult, dict[str, int]]:
    """Return the answer with its ``index``, and ``stale_ms`` of a stale read."""
    if max_stale is not None and consistency != "stale":
        raise click.UsageError("--max-stale goes with --consistency stale")
    bound = max(1, int(max_stale * 1000)) if max_stale is not None else 0
    call = admin.query(query, consistency, bound)
    reply = session.call(call.for_machine("kv"))
    facts = {"index": reply.index}
    if consistency == "stale":
        facts["stale_ms"] = reply.stale_ms
    result = kv_pb2.KvQueryResult.FromString(reply.result)
    if rev and not result.read_revision:
        message = "this raftd ignores --rev, and would answer with the newest revision."
        raise CtlError(Code.UNSUPPORTED, message, hint="upgrade raftd to 0.2.0 or later")
    return result, facts
