"""Encodes the exceptions of replicated methods, and rebuilds them for the caller.

A class is looked up among those that the caller's process has loaded: a name from the log is never
imported, and only built-in constructors are run.
"""

import builtins
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, cast

from raftd.objects.format.codec import Unstorable, decode, encode
from raftd.objects.format.encoded import is_typed
from raftd.objects.format.features import applying

_FILE_NAMES: Final = ("filename", "filename2")
"""Attributes of an OSError that are neither among its ``args`` nor in its ``__dict__``."""


class MethodFailed(Exception):
    """A replicated method has raised an exception that is not a built-in one.

    If this process has loaded the exception's class, the error is an instance of that class too.
    """

    __module__ = "raftd.objects.failures"  # Part of results and digests, so it never changes.


def describe(error: BaseException) -> dict[str, Any]:
    """Return the class, arguments and attributes of an exception, as far as they can be stored."""
    kind = type(error)
    kind = getattr(kind, "_raftd_original", kind)
    details: dict[str, Any] = {"module": _module_of(kind), "class": kind.__qualname__}
    # The details may differ between members, so a hook that fails on them must decide nothing.
    ignored = (Exception,) if applying.features.shortens_failures else (Unstorable, ValueError)
    # Typed values have keys of their own, which a client of 0.2.0 passes over.
    with suppress(*ignored):
        args = encode(error.args, "args", quiet=True)
        details["typed_args" if is_typed(args) else "args"] = args.decode()
    details["attributes"] = {}
    attributes = vars(error).copy()
    if isinstance(error, OSError) and applying.features.portable_digest:
        attributes |= {name: found for name in _FILE_NAMES if (found := getattr(error, name))}
    for name, value in attributes.items():
        with suppress(*ignored):
            data = encode(value, name, quiet=True)
            key = "typed_attributes" if is_typed(data) else "attributes"
            details.setdefault(key, {})[name] = data.decode()
    return details


def rebuild(name: str, text: str, details: dict[str, Any]) -> Exception:
    """Return the exception of a call; ``details`` is empty at cluster version 1."""
    kind = _find(name, details)
    if kind is None:
        return MethodFailed(f"{name}: {text}")
    given = details.get("args") or details.get("typed_args")
    try:
        error = _create(kind, decode(given.encode()) if given else [text], text)
    except Exception:
        return _substitute(kind, f"{name}: {text}")
    for key in ("attributes", "typed_attributes"):
        for attribute, value in details.get(key, {}).items():
            if isinstance(error, OSError) and attribute in _FILE_NAMES:
                setattr(error, attribute, decode(value.encode()))
            else:
                vars(error)[attribute] = decode(value.encode())
    return error


def _substitute(kind: type[Exception], text: str) -> Exception:
    """Return an error for a class that cannot be made, such as pydantic's ``ValidationError``."""
    if not issubclass(kind, ValueError):
        return MethodFailed(text)
    error = _also_method_failed(ValueError)(text)
    vars(error)["_raftd_text"] = text
    return error


def _create(kind: type[Exception], args: list[Any], text: str) -> Exception:
    if kind is Unstorable or kind.__module__ == "builtins":
        # Some, such as ExceptionGroup, need arguments that could not be stored.
        with suppress(TypeError):
            return kind(*args)
        if issubclass(kind, ExceptionGroup):
            return Exception(text)
    both = _also_method_failed(cast(Any, kind))
    base = next(base for base in kind.__mro__ if base.__module__ == "builtins")
    error: Exception = base.__new__(both, *args)
    with suppress(TypeError):
        base.__init__(error, *args)  # type: ignore[misc]
    vars(error)["_raftd_text"] = text
    return error


@lru_cache(1024)
def _also_method_failed(kind: type[Exception]) -> type[Exception]:
    """Return a subclass that both ``except kind`` and ``except MethodFailed`` catch."""
    namespace = {
        "__module__": kind.__module__,
        "__qualname__": kind.__qualname__,
        "__str__": lambda error: error._raftd_text,
        "__reduce__": lambda error: (_create, (kind, list(error.args), str(error)), vars(error)),
        "_raftd_original": kind,
    }
    bases = (kind,) if issubclass(kind, MethodFailed) else (kind, MethodFailed)
    return type(kind.__name__, bases, namespace)


def _find(name: str, details: dict[str, Any]) -> type[Exception] | None:
    module, qualified = details.get("module"), details.get("class")
    if module in (None, "builtins"):
        kind = getattr(builtins, name, None)
        if isinstance(kind, type) and issubclass(kind, Exception):
            return kind
    named = [kind for kind in dict.fromkeys(_subclasses(Exception)) if kind.__name__ == name]
    if module is not None:
        named = [kind for kind in named if kind.__qualname__ == qualified]
        if exact := [kind for kind in named if _module_of(kind) == module]:
            return exact[-1]  # The newest, if its module was loaded again.
        # The same file is __main__ in one process and is imported by another.
        named = [kind for kind in named if "__main__" in (module, _module_of(kind))]
    return named[0] if len(named) == 1 else None


def _subclasses(kind: type[Exception]) -> Iterator[type[Exception]]:
    for subclass in type.__subclasses__(kind):
        if "_raftd_original" not in vars(subclass):
            yield subclass
            yield from _subclasses(subclass)


def _module_of(kind: type) -> str:
    return "__main__" if kind.__module__ == "__mp_main__" else kind.__module__
