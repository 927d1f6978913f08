"""Describes objects and values as text, in the same way for replicated and plain ones."""

import dataclasses

DEPTH_SHOWN = 8


def show(value, order=None, depth=0):
    """Return the types and contents of a value.

    Args:
        order: Receives the order of sets and of ``vars``, in which Python itself promises nothing.
    """
    kind = type(value).__name__
    if depth > DEPTH_SHOWN:
        return "..."

    def each(items):
        return [show(item, order, depth + 1) for item in items]

    if kind == "ReplicatedCounter":
        parts = each([value.value])
    elif kind == "ReplicatedDict" or isinstance(value, dict):
        parts = each(value.items())
    elif isinstance(value, (set, frozenset)):
        parts = each(value)
        if order is not None:
            order += parts
        parts = sorted(parts)
    elif kind in ("ReplicatedSet", "ReplicatedQueue") or isinstance(value, (list, tuple)):
        parts = each(value)
    elif hasattr(type(value), "NAMES"):
        parts = [f"{name}={attribute(value, name, order, depth)}" for name in value.NAMES]
    elif dataclasses.is_dataclass(value):
        parts = each(getattr(value, name) for name in ("count", "notes"))
    else:
        return repr(value)
    return f"{kind}({', '.join(parts)})"


def attribute(instance, name, order=None, depth=0):
    try:
        value = getattr(instance, name)
    except AttributeError:
        return "absent"
    if not name.endswith("chain"):
        return show(value, order, depth + 1)
    links = 0
    while value:
        (value,), links = value, links + 1
    return links


def names(instance):
    """Return the order of the public attributes of an object, and of the objects in it."""
    found = []
    for name, value in vars(instance).items():
        if name[0] != "_" and name in instance.NAMES:
            found += [name, *(names(value) if hasattr(type(value), "NAMES") else ())]
    return found
