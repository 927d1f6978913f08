"""The signatures of replicated methods, as members announce them to each other."""

from collections.abc import Callable, Iterator
from functools import lru_cache
from inspect import Parameter, Signature
from typing import Any

from raft._signature import signature_of


class _Default:
    """Stands for any default value: only whether there is one matters."""

    def __repr__(self) -> str:
        return ""


def signature_text(function: Callable[..., Any]) -> str:
    """Return the parameters of a method after ``self``, such as ``key, default=, *, ttl=``."""
    parameters = list(signature_of(function).parameters.values())
    if parameters and parameters[0].kind is not Parameter.VAR_POSITIONAL:
        del parameters[0]
    bare = [
        Parameter(one.name, one.kind, default=one.empty if one.default is one.empty else _Default())
        for one in parameters
    ]
    return str(Signature(bare))[1:-1]


@lru_cache(4096)
def mismatch(text: str, positional: int, keywords: tuple[str, ...]) -> str:
    """Return why these arguments do not fit this signature; empty if they do."""
    try:
        _parse(text).bind(*[None] * positional, **dict.fromkeys(keywords))
    except TypeError as error:
        return str(error)
    return ""


def sample_calls(text: str) -> Iterator[tuple[int, tuple[str, ...]]]:
    """Yield arguments for `mismatch` that omit and pass each parameter; not all of them fit."""
    parameters = list(_parse(text).parameters.values())
    for count in range(len(parameters) + 2):
        rest = [
            one
            for at, one in enumerate(parameters)
            if one.kind is one.KEYWORD_ONLY
            or (one.kind is one.POSITIONAL_OR_KEYWORD and at >= count)
        ]
        required = tuple(one.name for one in rest if one.default is one.empty)
        yield count, required
        for name in (*(one.name for one in rest if one.name not in required), "..."):
            yield count, (*required, name)


def _parse(text: str) -> Signature:
    words = text.split(", ") if text else []
    kind: Any = Parameter.POSITIONAL_ONLY if "/" in words else Parameter.POSITIONAL_OR_KEYWORD
    parameters = []
    for word in words:
        if word == "/":
            kind = Parameter.POSITIONAL_OR_KEYWORD
        elif word.startswith("**"):
            parameters.append(Parameter(word[2:], Parameter.VAR_KEYWORD))
        elif word.startswith("*"):
            kind = Parameter.KEYWORD_ONLY
            if word != "*":
                parameters.append(Parameter(word[1:], Parameter.VAR_POSITIONAL))
        else:
            default = None if word.endswith("=") else Parameter.empty
            parameters.append(Parameter(word.removesuffix("="), kind, default=default))
    return Signature(parameters)
