"""The keys or values of a large dict in a replicated method, which may need only the first.

They are a list. No subclass can fill itself later, because ``heapq`` and pydantic read a list
without calling its methods. But a list that goes straight into ``for`` or ``iter`` is seen by no
code, so an iterator over the same items can take its place.
"""

import builtins
import dis
import sys
from collections.abc import Mapping
from functools import lru_cache
from types import CodeType, FrameType
from typing import Any, Final, Literal, cast

from raftd.objects.format.features import applying
from raftd.objects.state.views import DictView

LAZY_ITEMS_LEAST: Final = 100
"""The list of a smaller dict is always made."""

_ATTRIBUTES: Final = ("LOAD_ATTR", "LOAD_METHOD")
_VARIABLES: Final = ("LOAD_FAST", "LOAD_FAST_BORROW", "LOAD_DEREF")


def as_list(items: Mapping[str, Any], part: Literal["keys", "values"]) -> list[Any]:
    """Return the keys or the values of a dict, for its method of that name."""
    is_lazy = applying.version and applying.features.reads_lazily
    if is_lazy and isinstance(items, DictView) and len(items) >= LAZY_ITEMS_LEAST:
        frame = sys._getframe()
        while frame.f_back and frame.f_globals.get("__name__", "").startswith("raftd.objects."):
            frame = frame.f_back
        if _only_iterates(frame, part):
            moment = items.moment()
            return cast("list[Any]", moment.keys() if part == "keys" else moment.values())
    return list(items if part == "keys" else items.values())


def _only_iterates(frame: FrameType, method: str) -> bool:
    has_own_iter = frame.f_globals.get("iter", frame.f_builtins.get("iter")) is not builtins.iter
    return not has_own_iter and frame.f_lasti in _iterated_calls(frame.f_code, method)


@lru_cache(1024)
def _iterated_calls(code: CodeType, method: str) -> frozenset[int]:
    """Return the offsets of the calls in ``for _ in x.method()`` and ``iter(x.y.method())``.

    Instructions that it does not know, as of a later Python, only cost the time for the list.
    """
    steps = [each for each in dis.get_instructions(code) if each.opname != "PRECALL"]
    found: set[int] = set()
    for at in range(2, len(steps) - 1):
        load, call, after = steps[at - 1 : at + 2]
        if load.opname not in _ATTRIBUTES or load.argval != method or not _calls(call, 0):
            continue
        start = at - 1
        while steps[start].opname in _ATTRIBUTES:
            start -= 1
        callee = steps[start - 1]
        if after.opname == "GET_ITER" or (
            _calls(after, 1)
            and (callee.opname, callee.argval) == ("LOAD_GLOBAL", "iter")
            and steps[start].opname in _VARIABLES
            and not any(each.is_jump_target for each in steps[start : at + 2])
        ):
            found.update(range(call.offset, after.offset))
    return frozenset(found)


def _calls(step: dis.Instruction, arguments: int) -> bool:
    return (step.opname, step.arg) == ("CALL", arguments)
