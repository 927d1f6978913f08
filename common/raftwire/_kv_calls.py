"""Turns commands and queries of ``kv`` into calls. Sans-I/O."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from raftwire import admin, compat, kv
from raftwire.admin import Call, Consistency
from raftwire.errors import AdminError, Code, Outcome
from raftwire.kv import Fence, KeyValue, KvQueryResult, KvResult
from raftwire.proto.admin_pb2 import ProposeReply, QueryReply


class HasFence(Protocol):
    """A lock, as an argument for ``fence``."""

    @property
    def fence(self) -> Fence:
        """Its key and token."""


Fenced = HasFence | Fence


def fence_of(fence: Fenced) -> Fence:
    """Return the key and token of a lock; raise LockLost if it is not acquired."""
    return fence if isinstance(fence, Fence) else fence.fence


def write(
    command: bytes,
    key: str | None,
    timeout: float | None = None,
    *,
    fence: Fenced | None = None,
    both_forms: bool = False,
) -> Call[KvResult]:
    """Return the call that proposes a command of ``kv``.

    Args:
        command: Made by ``raftwire.kv``.
        key: The idempotency key.
        fence: Apply the command only if this lock is held.
        both_forms: The result has ``prev.value`` and ``current``; see ``raftwire.compat``.
    """
    convert: Callable[[ProposeReply], KvResult] = result_of
    if fence is not None:
        held = fence_of(fence)
        command, convert = kv.fenced(command, held), partial(_fenced_result, held, both_forms)
    elif both_forms:
        convert = _result_in_both_forms
    request = admin.propose_request(command, key, "kv")
    return Call(request, "propose", True, bool(key), timeout, convert)


def result_of(reply: ProposeReply) -> KvResult:
    """Return the result of a command of ``kv``; raise if the cluster has not kept it."""
    result = reply.result
    # An empty result would parse as one of a comparison that has failed.
    if not result and reply.deduplicated:
        raise AdminError(
            Code.TOO_LARGE,
            f"the command ran as entry {reply.index}, but its result was too large and was not "
            "kept, so it is unknown what it changed",
            hint="read the keys; repeating it with this idempotency key gives the same error",
            outcome=Outcome.UNKNOWN,
            details={"index": reply.index},
        )
    return kv.parse_result(result)


def _result_in_both_forms(reply: ProposeReply) -> KvResult:
    return compat.both_forms(result_of(reply))


def _fenced_result(fence: Fence, both_forms: bool, reply: ProposeReply) -> KvResult:
    result = kv.unfenced(result_of(reply), fence)
    return compat.both_forms(result) if both_forms else result


def read(
    query: bytes,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
    max_stale_ms: int = 0,
) -> Call[KvQueryResult]:
    """Return the call that sends a query of ``kv``."""
    request = admin.query_request(query, consistency, max_stale_ms, "kv")
    return Call(request, "query", False, True, timeout, _query_result)


def read_pair(
    key: bytes | str, consistency: Consistency, timeout: float | None, max_stale_ms: int
) -> Call[KeyValue | None]:
    """Return the call that reads one key."""
    request = admin.query_request(kv.get(key), consistency, max_stale_ms, "kv")
    return Call(request, "query", False, True, timeout, _only_pair)


def _query_result(reply: QueryReply) -> KvQueryResult:
    return kv.read_query(reply.result)


def _only_pair(reply: QueryReply) -> KeyValue | None:
    pairs = kv.read_query(reply.result).kvs
    return pairs[0] if pairs else None


def check_revision(result: KvQueryResult) -> None:
    """Reject the result of an old daemon that has ignored the requested revision."""
    if not result.read_revision:
        raise AdminError(
            Code.UNSUPPORTED,
            "this raftd cannot read at an earlier revision",
            hint="upgrade raftd to 0.2.0 or later",
        )
