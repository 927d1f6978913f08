"""Reads the signatures of a program's functions without evaluating their annotations."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from functools import partial
from inspect import Signature
from types import FunctionType, MethodType
from typing import Any


def signature_of(function: Callable[..., Any], *, unwrap: bool = False) -> Signature:
    """Return a function's signature. Its annotations may name classes that do not exist yet."""
    read = partial(inspect.signature, follow_wrapped=unwrap)
    try:
        return read(function, annotation_format=Format.STRING)
    except Exception:  # Some, such as ``Field(**limits)``, work only with the real values.
        return read(_unannotated(function, unwrap), annotation_format=Format.FORWARDREF)


def _unannotated(function: Any, unwrap: bool) -> Any:
    """Copy a function without its annotations, since ``"Node" | None`` raises in every format."""
    if isinstance(function, MethodType):
        return MethodType(_unannotated(function.__func__, unwrap), function.__self__)
    if unwrap and hasattr(function, "__wrapped__"):
        return _unannotated(function.__wrapped__, unwrap)
    if not isinstance(function, FunctionType):
        return function
    bare = FunctionType(function.__code__, {}, None, function.__defaults__, function.__closure__)
    bare.__kwdefaults__ = function.__kwdefaults__
    return bare
