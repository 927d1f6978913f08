"""Keeps the values that this member cannot make from the program's methods and hooks.

Python has uses of a value that call none of its methods, such as ``is`` and ``str.join``. So the
member stops where a method would get a `classes.Unknown`, whatever it would do with it.
"""

from typing import Any

from raftd.objects.format import carried, classes
from raftd.objects.format.features import applying


def find(value: Any) -> classes.Unknown | None:
    """Return a placeholder in a decoded value, unless it is in a field that is only carried."""
    waiting = [value] if applying.has_placeholders else []
    seen: dict[int, Any] = {}
    while waiting:
        part = waiting.pop()
        kind, form = type(part), classes.BY_TYPE.get(type(part))
        if id(part) in seen:
            continue
        seen[id(part)] = part
        if type(part) is classes.Unknown:
            if not part._raftd_damage:  # All members have a placeholder for a damaged one.
                inner = find(part._raftd_payload[1])  # It may be the cause.
                return part if inner is None else inner
        elif isinstance(form, classes.Record):
            hidden = carried.carried_by(part).values.keys() - form.name_set
            if (schema := applying.schemas.get(form.name)) is not None:
                hidden |= schema.parts.keys() - form.name_set
            waiting += [item for name, item in form.write(part).items() if name not in hidden]
        elif form is None and issubclass(kind, (dict, list, tuple, set, frozenset)):
            waiting += (*part, *part.values()) if issubclass(kind, dict) else part
    return None


def hand_over(value: Any) -> Any:
    """Return a decoded value that the running method, if there is one, is about to get.

    Raises:
        CannotApply: It is a method of the program, and the value contains a placeholder.
    """
    if applying.has_placeholders and applying.version:
        is_strict = applying.transaction is not None and applying.transaction.needs_classes
        if is_strict and (found := find(value)) is not None:
            found._lack()
    return value
