"""JSON that is nested more deeply than the interpreter's stack allows."""

import json
import re
from collections.abc import Callable
from itertools import accumulate
from typing import Any, Final

_STRINGS: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"', re.DOTALL)
_NOT_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))
_STEPS: Final = {ord("["): 1, ord("{"): 1, ord("]"): -1, ord("}"): -1}
_SEPARATORS: Final = frozenset(",: \t\r\n")

_parse_scalar = json.JSONDecoder().raw_decode


def nesting(data: bytes) -> int:
    """Return how deeply the lists and objects of JSON text are nested."""
    brackets = _STRINGS.sub(b"", data).translate(None, _NOT_BRACKETS)
    return max(accumulate(map(_STEPS.__getitem__, brackets)), default=0)


def is_deeper(data: bytes, levels: int) -> bool:
    """Return ``nesting(data) > levels``, at little cost if the text has few brackets."""
    return data.count(b"[") + data.count(b"{") > levels and nesting(data) > levels


def parse_without_stack(data: bytes, restore: Callable[[dict[str, Any]], Any]) -> Any:
    """Parse JSON at any depth, such as the values that 0.2.0 has stored without a limit.

    It does not check the places of commas and colons.

    Raises:
        ValueError: It is not JSON.
    """
    text, at = data.decode(), 0
    open_lists: list[list[Any]] = [[]]  # That of an object has its keys and values in turn.
    while at < len(text):
        character = text[at]
        if character in "[{":
            open_lists.append([])
        elif character in "]}" and len(open_lists) > 1:
            items = open_lists.pop()
            pairs = zip(items[::2], items[1::2], strict=True)
            open_lists[-1].append(items if character == "]" else restore(dict(pairs)))
        elif character not in _SEPARATORS:
            value, at = _parse_scalar(text, at)
            open_lists[-1].append(value)
            continue
        at += 1
    ((value,),) = open_lists
    return value
