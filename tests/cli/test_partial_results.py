"""An operation of several answers or reads must report all that it did and saw."""

from __future__ import annotations

import io
import os
import select
import sys

import pytest

from raftctl import stdin
from raftctl.commands import kv as kv_commands
from raftwire import AdminError, Client, Code, Fence, LockLost, Outcome
from raftwire.proto.admin_pb2 import (
    Error,
    LeasesReply,
    LeaseTime,
    LogEntry,
    LogReadReply,
    ProposeReply,
    QueryReply,
    Response,
    WaitReply,
)
from raftwire.proto.kv_pb2 import KeyValue, KvLease, KvQueryResult, KvResult


def in_turn(*responses):
    """Answer with each of the responses, and then always with the last."""
    rest = iter(responses)
    return lambda request: next(rest, responses[-1])


def applied(**result):
    data = KvResult(succeeded=True, **result).SerializeToString()
    return Response(propose=ProposeReply(index=9, outcome="APPLIED", result=data))


def refused(message, **details):
    error = Error(code="REFUSED", message=message, outcome="NOT_APPLIED", details=details)
    return Response(error=error)


def page(index=1, stale_ms=0, **result):
    data = KvQueryResult(**result).SerializeToString()
    return Response(query=QueryReply(result=data, index=index, stale_ms=stale_ms))


def test_a_revocation_that_fails_midway_is_not_reported_as_not_applied(node):
    failure = Response(error=Error(code="PERMISSION", message="denied", outcome="NOT_APPLIED"))
    node.answer("propose", in_turn(applied(deleted=10_000, more=True), failure))
    with Client(node.socket, timeout=60) as client, pytest.raises(AdminError) as caught:
        client.kv.revoke(5)
    assert (caught.value.outcome, caught.value.details["deleted"]) == (Outcome.UNKNOWN, "10000")


@pytest.mark.parametrize("details", [{}, {"reason": "lease_not_found"}])
def test_a_lease_that_expires_during_its_revocation_is_revoked(node, details):
    gone = refused("there is no lease 5", **details)
    node.answer("propose", in_turn(applied(deleted=10_000, more=True, revision=3), gone))
    with Client(node.socket, timeout=60) as client:
        result = client.kv.revoke(5)
        assert (result.deleted, result.more) == (10_000, False)
        with pytest.raises(AdminError, match="there is no lease"):
            client.kv.revoke(5)


@pytest.fixture
def lock_lost_after_a_batch(node):
    too_large = refused("too many", reason="too_many_keys")
    batch = applied(parts=[KvResult(succeeded=True, parts=[KvResult(deleted=10_000)])])
    lost = Response(propose=ProposeReply(result=KvResult(revision=4).SerializeToString()))
    node.answer("propose", in_turn(too_large, batch, lost))
    node.answer("query", page(kvs=[{"key": b"k/1"}], more=True, next=b"k/9"))


@pytest.mark.usefixtures("lock_lost_after_a_batch")
def test_a_lock_that_is_lost_between_batches_says_what_was_deleted(node):
    with Client(node.socket, timeout=60) as client, pytest.raises(LockLost) as caught:
        client.kv.delete("k/", prefix=True, fence=Fence(b"job/1", 2))
    assert "10000 keys" in str(caught.value)
    assert "not applied" not in str(caught.value)


@pytest.mark.usefixtures("lock_lost_after_a_batch")
def test_raftctl_does_not_call_such_a_delete_not_applied(ctl, monkeypatch):
    monkeypatch.setattr(kv_commands, "_fence", lambda: Fence(b"job/1", 2))
    ran = ctl("kv", "del", "k/", "--prefix", "--fenced", "--json")
    assert (ran.code, ran.json["error"]["outcome"]) == (4, "unknown")
    assert ran.json["error"]["details"]["deleted"] == "10000"


def log_page(*indexes, applied, following, more=False):
    entries = [LogEntry(index=index) for index in indexes]
    reply = LogReadReply(entries=entries, next=following, applied=applied)
    return Response(log_read=reply, more=more)


def test_a_log_reader_that_resumes_at_a_lagging_node_does_not_just_end(node):
    first = log_page(1, 2, applied=9, following=3, more=True)  # Then the connection ends.
    node.answer("log_read", in_turn(first, log_page(3, applied=3, following=4)))
    with Client(node.socket, timeout=60) as client:
        entries = client.log_read()
        assert [next(entries).index for _ in range(2)] == [1, 2]
        with pytest.raises(AdminError) as caught:
            list(entries)
    assert (caught.value.code, caught.value.details["next"]) == (Code.STALE, "3")


@pytest.mark.parametrize("bound", [{"to_index": 4}, {"limit": 3}, {"follow": True}])
def test_a_lagging_node_may_serve_a_log_reader_that_needs_no_more(node, bound):
    first = log_page(1, 2, applied=9, following=3, more=True)
    node.answer("log_read", in_turn(first, log_page(3, applied=3, following=4)))
    with Client(node.socket, timeout=60) as client:
        assert [entry.index for entry in client.log_read(**bound)] == [1, 2, 3]


def test_a_stale_range_is_as_old_as_its_oldest_page(node, ctl):
    pages = [
        page(20, 5, revision=9, more=True, next=b"a"),
        page(10, 9000, revision=4, more=True, next=b"b"),
        page(21, 7, revision=10),
    ]
    node.answer("query", in_turn(*pages))
    data = ctl("kv", "range", "--consistency", "stale", "--json").data
    assert (data["revision"], data["index"], data["stale_ms"]) == (4, 10, 9000)


def test_a_transaction_marks_a_get_that_did_not_fit(node, ctl):
    parts = [KvResult(range=KvQueryResult(kvs=[KeyValue(key=b"a")]))]
    node.answer("propose", applied(parts=[*parts, KvResult(range=KvQueryResult(more=True))]))
    data = ctl("kv", "txn", "--then", "get a", "--then", "get b", "--json").data
    assert [each["more"] for each in data["results"]] == [False, True]


def test_a_lease_with_more_keys_than_are_listed_is_marked(node, ctl):
    keys = page(leases=[KvLease(id=5, keys=[b"a"])], more=True)
    node.answer("query", in_turn(*[page(leases=[KvLease(id=5, ttl=9)]), keys] * 2))
    node.answer("leases", Response(leases=LeasesReply(leases=[LeaseTime(id=5, left_ms=1)])))
    assert ctl("lease", "list", "--json").data["leases"][0]["more_keys"] is True
    assert "a ..." in ctl("lease", "list").out


@pytest.mark.parametrize(
    "read",
    [stdin.text, lambda: b"".join(filter(None, stdin.lines(print, as_text=False)))],
)
def test_a_pause_of_non_blocking_input_is_not_its_end(monkeypatch, read):
    """A parent, such as Node.js or ssh, may leave a pipe or terminal in that mode."""
    ours, theirs = os.pipe()
    os.set_blocking(ours, False)
    wait = select.select
    with open(ours, "rb") as source, open(theirs, "wb", buffering=0) as writer:

        def write_once_the_reader_waits(readers, writers, errors, timeout=None):
            if timeout is None and not writer.closed:
                writer.write(b"second")
                writer.close()
            return wait(readers, writers, errors, timeout)

        writer.write(b"first ")
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(source))
        monkeypatch.setattr(select, "select", write_once_the_reader_waits)
        assert read() in ("first second", b"first second")


def test_deny_does_not_print_a_forgotten_list_as_empty(node, ctl):
    node.answer("propose", Response(propose=ProposeReply(index=9, deduplicated=True)))
    ran = ctl("tls", "deny")
    assert (ran.code, ran.out) == (6, "")


def test_wait_member_takes_its_role_in_any_case(node, ctl):
    node.answer("wait", Response(wait=WaitReply()))
    assert ctl("wait", "member", "3", "Voter").code == 0
    assert node.requests[-1].wait.role == "voter"
