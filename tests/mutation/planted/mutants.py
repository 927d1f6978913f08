"""Planted bugs: changes of the code under test, to prove that the checks detect them.

A mutant is a context manager in `MUTANTS`, by name::

    with MUTANTS["vote-not-persisted"]():
        ...  # the code has the bug here

An `Edit` replaces one piece of text in the source of a function, and the compiled result replaces
the code of the function. The text must occur exactly once. If the code has changed since, the error
`MutantOutdated` names the planted bug to correct.
"""

from __future__ import annotations
import __future__

import ast
import importlib
import inspect
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import FunctionType
from typing import Any, Final


class MutantOutdated(Exception):
    """The code that a planted bug changes has changed since the bug was written."""


@dataclass(frozen=True, slots=True)
class Edit:
    """A replacement of one piece of text in the source of a function.

    Attributes:
        where: ``module:qualified.name`` of a function, method or property getter.
        old: Text that occurs exactly once in the function's source.
        new: The new text.
    """

    where: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Mutant:
    """A planted bug.

    Attributes:
        name: Its name in `MUTANTS`.
        what: A description of the bug.
        edits: The changes of the code.
        caught_by: Ids of the checks that should detect it (``I1`` ..., ``linearizability``,
            ``liveness``, ``search``, ``test``), the most direct one first; empty: it is harmless.
        number: The number of its family of mistakes; 0: none.
        needs: Settings of the simulator under which the bug shows; for ``test``, its name.
    """

    name: str
    what: str
    edits: Sequence[Edit] = ()
    caught_by: Sequence[str] = ()
    number: int = 0
    needs: dict[str, Any] = field(default_factory=dict)

    @contextmanager
    def __call__(self) -> Iterator[None]:
        """Let the code have the bug within the context."""
        changed: list[tuple[FunctionType, Any]] = []
        try:
            for where in dict.fromkeys(edit.where for edit in self.edits):
                function = find_function(where)
                edits = [edit for edit in self.edits if edit.where == where]
                code = _edited(function, edits, self.name)
                changed.append((function, function.__code__))
                function.__code__ = code
            yield
        finally:
            for function, code in reversed(changed):
                function.__code__ = code


MUTANTS: Final[dict[str, Mutant]] = {}
"""All planted bugs by name."""


def plant(
    name: str,
    what: str,
    caught_by: str,
    *edits: tuple[str, str, str],
    number: int = 0,
    needs: dict[str, Any] | None = None,
) -> Mutant:
    """Add a planted bug to `MUTANTS`; the checks that detect it are separated by spaces."""
    if name in MUTANTS:
        raise ValueError(f"two planted bugs have the name {name}")
    changes = tuple(Edit(*edit) for edit in edits)
    MUTANTS[name] = Mutant(name, what, changes, tuple(caught_by.split()), number, needs or {})
    return MUTANTS[name]


def find_function(where: str) -> FunctionType:
    """Return the function that ``module:qualified.name`` names."""
    module_name, _, path = where.partition(":")
    found: Any = importlib.import_module(module_name)
    for part in path.split("."):
        # getattr would call properties and bind class methods.
        found = inspect.getattr_static(found, part)
    if isinstance(found, property):
        found = found.fget
    if isinstance(found, classmethod | staticmethod):
        found = found.__func__
    found = inspect.unwrap(found)
    if not isinstance(found, FunctionType):
        raise MutantOutdated(f"{where} is not a function")
    return found


_sources: dict[FunctionType, str] = {}


def _edited(function: FunctionType, edits: Sequence[Edit], name: str) -> Any:
    """Return the compiled code of `function` after the edits."""
    source = _sources.get(function)
    if source is None:
        source = _sources[function] = textwrap.dedent(inspect.getsource(function))
    for edit in edits:
        count = source.count(edit.old)
        if count != 1:
            raise MutantOutdated(
                f"mutant {name}: {edit.where} has {edit.old!r} {count} times instead of once; "
                "the code has changed: correct the edit so that it plants the same bug"
            )
        source = source.replace(edit.old, edit.new)
    tree = ast.parse(source)
    definition = tree.body[0]
    assert isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef)
    definition.decorator_list = []
    namespace: dict[str, Any] = {}
    compiled = compile(
        tree,
        f"<mutant {name}>",
        "exec",
        flags=__future__.annotations.compiler_flag,
        dont_inherit=True,
    )
    # The new code runs with the globals of the function whose code it becomes.
    exec(compiled, dict(function.__globals__), namespace)
    code = namespace[definition.name].__code__
    if code.co_freevars != function.__code__.co_freevars:
        raise MutantOutdated(
            f"mutant {name}: {edits[0].where} is a closure, which cannot be edited"
        )
    return code
