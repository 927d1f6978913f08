"""Lists the attributes of a class, to which another thread may be adding one.

Python and raftd both cache values in a class at its first use. A loop over ``vars`` would then
raise RuntimeError, and on one member only.
"""

import inspect
from functools import cached_property
from typing import Any, Final

_MISSING: Final = object()


def defined_in(kind: type) -> dict[str, Any]:
    """Return the attributes that a class has itself."""
    return vars(kind).copy()


def members_of(kind: type) -> dict[str, Any]:
    """Return those too that it inherits and does not hide."""
    return {name: each for base in kind.__mro__[::-1] for name, each in defined_in(base).items()}


def on_class(kind: type, name: str) -> tuple[Any, ...]:
    """Return an attribute of a class, or none.

    A descriptor that raises an error other than AttributeError there is returned itself.
    """
    try:
        found = getattr(kind, name, _MISSING)
    except Exception:
        found = inspect.getattr_static(kind, name, _MISSING)
    return () if found is _MISSING else (found,)


def has_cached_property(kind: type, name: object, *, may_raise: bool = False) -> bool:
    """Return whether a key in ``vars`` of an instance is that of a cached property."""
    found = (getattr(kind, str(name), None),) if may_raise else on_class(kind, str(name))
    return bool(found) and isinstance(found[0], cached_property)


def has_property(kind: type, name: str) -> bool:
    """Return whether a descriptor other than a slot gets and sets an attribute."""
    member = inspect.getattr_static(kind, name, None)
    return inspect.isdatadescriptor(member) and not inspect.ismemberdescriptor(member)
