"""Turns commands and queries of ``kv`` into calls. Sans-I/O."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from raftwire import admin, compat, kv
from raftwire.admin import Call, Consistency
from raftwire.errors import AdminError, Code
from raftwire.kv import Fence, KvQueryResult, KvResult
from raftwire.proto.admin_pb2 import ProposeReply


class HasFence(Protocol):
    """A lock."""

    @property
    def fence(self) -> Fence:
        """Its key and token."""


Fenced = HasFence | Fence


def write(
    command: bytes,
    key: str | None,
    timeout: float | None = None,
    *,
    fence: Fenced | None = None,
    both_forms: bool = False,
) -> Call[KvResult]:
    """Have ``kv`` carry out a command.

    Args:
        command: Made by ``raftwire.kv``.
        key: The idempotency key.
        fence: Carry it out only if this lock is held.
        both_forms: The result has ``prev.value`` and ``current``; see ``raftwire.compat``.
    """
    convert: Callable[[ProposeReply], KvResult] = _plain_result
    held = fence if fence is None or isinstance(fence, Fence) else fence.fence
    if held is not None:
        command = kv.fenced(command, held)
    if held is not None or both_forms:
        convert = partial(_result, held, both_forms)
    call = admin.propose(command, key, state_machine="kv", timeout=timeout)
    return call.returning(convert)


def _plain_result(reply: ProposeReply) -> KvResult:
    return kv.parse_result(reply.result)


def _result(fence: Fence | None, both_forms: bool, reply: ProposeReply) -> KvResult:
    result = kv.parse_result(reply.result)
    if fence is not None:
        result = kv.unfenced(result, fence)
    return compat.both_forms(result) if both_forms else result


def read(
    query: bytes,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
    max_stale_ms: int = 0,
) -> Call[KvQueryResult]:
    """Ask ``kv``."""
    call = admin.query(query, consistency, max_stale_ms, state_machine="kv", timeout=timeout)
    return call.returning(lambda reply: kv.read_query(reply.result))


def check_revision(result: KvQueryResult) -> None:
    """Refuse the answer of a daemon that has ignored the revision asked for."""
    if not result.read_revision:
        raise AdminError(
            Code.UNSUPPORTED,
            "this raftd cannot read at an earlier revision",
            hint="upgrade raftd to 0.2.0 or later",
        )
