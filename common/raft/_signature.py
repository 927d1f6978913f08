"""Reads the signatures of a program's functions without evaluating their annotations."""

import inspect
import sys
from collections.abc import Callable
from functools import partial
from inspect import Signature
from typing import Any


def signature_of(function: Callable[..., Any], *, unwrap: bool = False) -> Signature:
    """Return a function's signature. Its annotations may name classes that do not exist yet."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        read = partial(inspect.signature, function, follow_wrapped=unwrap)
        try:
            return read(annotation_format=Format.STRING)
        except Exception:  # Some, such as ``Field(**limits)``, work only with the real values.
            return read(annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=unwrap)
