"""Searches for an order of operations that explains what clients saw, without knowing the log.

This is the search of Wing and Gong: take any operation that began before the earliest answer still
to be explained, and go back where that leads nowhere. Keys are independent, so each is searched
alone, and a state that failed once is not tried again.
"""

from __future__ import annotations

import math
from collections import defaultdict

from tests.harness.checkers import Violation

BUDGET = 100_000
"""The maximum of states for the history of one key; unknown outcomes can need very many."""


def check_linearizable(history, committed, budget=BUDGET):
    """Check a history of get, put and cas on keys that are empty at first.

    Args:
        history: The operations of all clients; see `tests.harness.cluster.Op`.
        committed: The client keys of committed operations. Others without an answer had no effect.
        budget: How many states may be tried for each key.

    Returns whether the search has finished within its budget.

    Raises:
        Violation: No order of the operations explains the results.
    """
    by_key = defaultdict(list)
    for op in history:
        if op.returned or (op.kind != "get" and op.session in committed):
            by_key[op.key].append(op)
    finished = [_search(sorted(ops, key=lambda op: op.invoked), budget) for ops in by_key.values()]
    return all(finished)


def _after(op, value):
    """Return the value after an operation; None if its answer does not fit ``value``."""
    if op.kind == "get":
        return value if op.result == value else None
    if op.kind == "put":
        return op.value
    swaps = op.expected == value
    if op.returned and swaps != (op.result == b"yes"):
        return None
    return op.value if swaps else value


def _only_reads(op):
    return op.returned and (op.kind == "get" or (op.kind == "cas" and op.result != b"yes"))


def _search(ops, budget):
    ends = [op.returned or math.inf for op in ops]
    # A state: how many operations have begun, those of them that are not placed, and the value.
    stack, seen, deepest = [(0, (), b"")], set(), (0, (), b"")
    while stack:
        begun, waiting, value = stack.pop()
        horizon = min((ends[n] for n in waiting), default=math.inf)
        while begun < len(ops) and ops[begun].invoked <= horizon:
            waiting, horizon, begun = (*waiting, begun), min(horizon, ends[begun]), begun + 1
        if horizon == math.inf:
            return True  # The remaining operations were never answered, so they can come last.
        if (state := (begun, waiting, value)) in seen:
            continue
        seen.add(state)
        if len(seen) > budget:
            return False
        if begun - len(waiting) >= deepest[0] - len(deepest[1]):
            deepest = state
        moves = [(n, after) for n in waiting if (after := _after(ops[n], value)) is not None]
        # A read that fits changes nothing, so placing it now loses no order.
        moves = [move for move in moves if _only_reads(ops[move[0]])][:1] or moves
        for placed, after in sorted(moves, key=lambda move: ends[move[0]], reverse=True):
            stack.append((begun, tuple(n for n in waiting if n != placed), after))
    _, waiting, value = deepest
    stuck = "; ".join(_in_words(ops[n]) for n in waiting if ops[n].returned)
    raise Violation(
        "linearizability",
        f"no order explains key {ops[0].key!r}: the longest ends with {value!r}, before {stuck}",
    )


def _in_words(op):
    arguments = {"get": "", "put": repr(op.value), "cas": f"{op.expected!r}, {op.value!r}"}
    when = f"client {op.client}, {op.invoked} to {op.returned}"
    return f"{op.kind}({arguments[op.kind]}) = {op.result!r} ({when})"
