"""Counts the statements inside functions; the others run on import, which shows nothing."""

from __future__ import annotations

import ast
from collections.abc import Iterator

_WITHOUT_CODE = (ast.Global, ast.Nonlocal, ast.Pass)


def statements(tree: ast.AST, *, in_function: bool = False) -> Iterator[range]:
    """Yield the lines of each statement in a function; of a compound one, those of its head."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.expr):
            continue
        if in_function and isinstance(node, ast.stmt) and _has_code(node):
            body = getattr(node, "body", None)
            last = max(node.lineno, body[0].lineno - 1) if body else node.end_lineno
            yield range(node.lineno, last + 1)
        is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        inside = is_function or (in_function and not isinstance(node, ast.ClassDef))
        yield from statements(node, in_function=inside)


def _has_code(node: ast.stmt) -> bool:
    if isinstance(node, ast.Expr):
        return not isinstance(node.value, ast.Constant)
    if isinstance(node, ast.AnnAssign):
        return node.value is not None
    return not isinstance(node, _WITHOUT_CODE)


def count(tree: ast.AST, lines: set[int]) -> tuple[int, int]:
    """Return how many statements these lines have executed, and how many there are."""
    found = list(statements(tree))
    return sum(not lines.isdisjoint(statement) for statement in found), len(found)
