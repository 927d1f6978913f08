"""Whether what the clients heard can be true, by two checkers that know nothing of each other.

The log says the order, so the first replays it: each acknowledged write is in it once, where its
answer said, with the result its answer gave; each read saw the state of its index; whatever was
answered before something else began has the lower index; what was refused is not there. The second
searches an order that explains the answers and never looks at the log, but for which of the writes
without an answer happened at all.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from raftwire.proto import kv_pb2
from raftwire.proto.admin_pb2 import LogEntry
from tests.harness.checkers import KvModel, Violation
from tests.harness.cluster import Op
from tests.harness.linearizability import check_linearizable


def replay(log: Iterable[LogEntry]) -> KvModel:
    """Apply what the workload wrote, each write once: its value names it.

    Raises:
        Violation: A write that nobody repeats is there twice.
    """
    state = KvModel()
    for entry in log:
        command = kv_pb2.KvCommand.FromString(entry.data if entry.type == "normal" else b"")
        kind, put, wanted = "put", command.put, b""
        if (txn := command.txn).success and txn.compare:
            kind, put, wanted = "cas", txn.success[0].put, txn.compare[0].value
        if not put.key.startswith(b"k"):
            continue  # Another client's; see `holders` and `ledger`.
        if not entry.key and (first := state.first.get(put.value)):
            raise Violation("doubled", f"{put.value!r} is at {first} and {entry.index}")
        state.apply(entry.index, entry.term, put.value, (kind, put.key, put.value, wanted), 0.0)
    return state


def check_with_log(
    history: Iterable[Op], refused: Iterable[Op], log: Mapping[int, LogEntry]
) -> KvModel:
    """Check the history against the log, which is whole.

    Raises:
        Violation: Something was lost, doubled, stale or out of order.
    """
    indexes = sorted(log)
    if indexes and indexes != list(range(indexes[0], indexes[-1] + 1)):
        raise Violation("log", "the applied log has holes")
    state = replay(log[index] for index in indexes)
    # The client port says no index: the search alone judges what it reads.
    ops = [op for op in history if op.kind != "get" or op.index]
    for op in ops:
        op.index = op.index or state.first.get(op.session, 0)
        if not op.returned:
            continue
        if op.kind == "get":
            expected = state.value(op.key, op.index)
            if op.result != expected:
                raise Violation(
                    "read", f"{op} read {op.result!r}; at {op.index} it was {expected!r}"
                )
            continue
        if state.first.get(op.session) != op.index:
            raise Violation(
                "lost", f"{op} was acknowledged; the log has it at {state.first.get(op.session)}"
            )
        if state.results[op.index] != op.result:
            raise Violation("result", f"{op} was answered {op.result!r}, the log says otherwise")
    for op in refused:
        if op.session in state.first:
            raise Violation(
                "refused", f"{op} was said to be not applied; see {state.first[op.session]}"
            )
    _check_real_time(ops)
    return state


def _check_real_time(ops: Iterable[Op]) -> None:
    """Whatever was answered before something else began comes first in the log."""
    moments: list[tuple[int, bool, Op]] = []
    for op in ops:
        if op.returned:
            moments += [(op.invoked, False, op), (op.returned, True, op)]
    floor = 0
    floors: dict[int, int] = {}
    for _, returned, op in sorted(moments, key=lambda moment: moment[0]):
        if not returned:
            floors[id(op)] = floor
            continue
        lowest = floors[id(op)] + (op.kind != "get")
        if op.index < lowest:
            raise Violation("order", f"{op} is at {op.index}; {lowest - 1} was answered before")
        floor = max(floor, op.index)


def check_by_search(history: list[Op], committed: Iterable[bytes]) -> tuple[int, int]:
    """Search an order that explains the history, key by key.

    Returns:
        For how many keys there is one, and for how many the search gave up.

    Raises:
        Violation: There is none.
    """
    known = set(committed)
    by_key: dict[bytes, list[Op]] = {}
    for op in history:
        by_key.setdefault(op.key, []).append(op)
    explained = 0
    for ops in by_key.values():
        explained += check_linearizable(ops, known)
    return explained, len(by_key) - explained
