"""Runs an operation that is written once, as a generator, in a thread or in an event loop.

The generator yields each step that needs I/O. It is sent the step's result, or has the step's
exception raised at its ``yield``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from contextlib import closing
from typing import Any, TypeVar

S = TypeVar("S")
T = TypeVar("T")


def run_steps(steps: Generator[S, Any, T], perform: Callable[[S], object]) -> T:
    """Call ``perform`` with each step, and return the generator's result."""
    resume: Callable[[Any], S] = steps.send
    outcome: object = None
    with closing(steps):
        while True:
            try:
                step = resume(outcome)
            except StopIteration as end:
                result: T = end.value
                return result
            try:
                resume, outcome = steps.send, perform(step)
            except Exception as error:
                resume, outcome = steps.throw, error


async def run_steps_async(
    steps: Generator[S, Any, T], perform: Callable[[S], Awaitable[object]]
) -> T:
    """Await ``perform`` with each step, and return the generator's result."""
    resume: Callable[[Any], S] = steps.send
    outcome: object = None
    with closing(steps):
        while True:
            try:
                step = resume(outcome)
            except StopIteration as end:
                result: T = end.value
                return result
            try:
                resume, outcome = steps.send, await perform(step)
            except Exception as error:
                resume, outcome = steps.throw, error
