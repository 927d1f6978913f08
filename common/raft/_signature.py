"""Reads the signatures of a program's functions without evaluating their annotations."""

import inspect
import sys
from collections.abc import Callable
from inspect import Signature
from typing import Any


def signature_of(function: Callable[..., Any], *, unwrap: bool = False) -> Signature:
    """Return a function's signature. Its annotations may name classes that do not exist yet."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=unwrap, annotation_format=Format.STRING)
    return inspect.signature(function, follow_wrapped=unwrap)
