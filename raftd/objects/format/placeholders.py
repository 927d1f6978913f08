"""Keeps the values that this member cannot make from the program's methods and hooks.

Python has uses of a value that call none of its methods, such as ``is`` and ``str.join``. So the
member stops where a method would get an `Unknown`, whatever it would do with it.
"""

from collections.abc import Callable
from typing import Any, NoReturn

from raftd.objects.format import carried, classes, schemas
from raftd.objects.format.features import applying, converting, lacking
from raftd.objects.format.notes import NAMES, VERSION


class Unknown:
    """A stored value that this program cannot make: it lacks the class, or a member of an enum.

    Older code keeps it, as it keeps attributes that it does not know. Its operators report the
    missing code to readers, and to methods below cluster version 4.
    """

    __slots__ = ("_raftd_damage", "_raftd_equal", "_raftd_notes", "_raftd_payload")
    _raftd_payload: list[Any]
    _raftd_notes: dict[str, Any]
    _raftd_damage: str  # Set if no member can make it.
    _raftd_equal: Any  # The result of `compared`; None without a schema.

    def __init__(
        self, payload: list[Any], notes: dict[str, Any], damage: str = "", equal: Any = None
    ) -> None:
        object.__setattr__(self, "_raftd_equal", equal)
        object.__setattr__(self, "_raftd_payload", payload)
        object.__setattr__(self, "_raftd_notes", notes)
        object.__setattr__(self, "_raftd_damage", damage)

    def _lack(self, /, *_: object, **__: object) -> NoReturn:
        if self._raftd_damage:
            raise LookupError(self._raftd_damage)
        name = self._raftd_payload[0]
        if name in classes.BY_NAME:
            shown = str(self._raftd_payload[1])[:200]
            again = " and encode it" if isinstance(classes.BY_NAME[name], classes.Hooks) else ""
            lacking(f"a version of the class {name} that can read {shown}{again}")
        lacking(f"the class {name}, declared with raftd.storable")

    __getattr__ = __setattr__ = __bool__ = __format__ = __iter__ = __len__ = _lack
    __getitem__ = __lt__ = __le__ = __gt__ = __ge__ = __int__ = __float__ = __index__ = _lack
    __setitem__ = __delitem__ = __delattr__ = __call__ = __enter__ = __exit__ = __fspath__ = _lack
    __neg__ = __pos__ = __abs__ = __invert__ = __round__ = __trunc__ = __next__ = _lack
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __matmul__ = __rmatmul__ = _lack
    __truediv__ = __rtruediv__ = __floordiv__ = __rfloordiv__ = __mod__ = __rmod__ = _lack
    __divmod__ = __rdivmod__ = __pow__ = __rpow__ = __lshift__ = __rlshift__ = __rshift__ = _lack
    __rrshift__ = __or__ = __ror__ = __and__ = __rand__ = __xor__ = __rxor__ = _lack

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Consulted by ``isinstance``, whose answer a method must not get wrong."""
        return self._lack() if _is_used_by_method(self) else Unknown

    def __eq__(self, other: object) -> bool:
        in_method = _is_used_by_method(self)  # It compares carried fields.
        equal = self._raftd_equal if in_method else None
        if type(other) is not Unknown:
            if equal is not None and (other is None or type(equal) is not list):
                return bool(equal == other)
            return self._lack() if in_method else False
        schema = applying.schemas.get(self._raftd_payload[0])
        if schema is not None and schema.hashing == "identity":
            return self is other
        return meaning(self) == meaning(other) if equal is None else equal == other._raftd_equal

    def __hash__(self) -> int:
        return _hash(self._raftd_payload if self._raftd_equal is None else self._raftd_equal)

    def __repr__(self) -> str:
        if applying.version:
            self._lack()
        return f"<stored {self._raftd_payload[0]}, which this program cannot read>"

    def __deepcopy__(self, memo: object) -> "Unknown":
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        """Let an instance be pickled with the fields that it only carries."""
        if applying.version and not applying.features.records_schemas:
            self._lack()
        return Unknown, (
            self._raftd_payload,
            self._raftd_notes,
            self._raftd_damage,
            self._raftd_equal,
        )


def _is_used_by_method(value: Unknown) -> bool:
    """Filling a stored set is no use; but only some members would note that for a damaged value."""
    return bool(applying.version and (value._raftd_damage or not applying.fills_container))


def meaning(value: Unknown) -> list[Any]:
    """Return a value with its notes: two flags, or two versions of hooks, may have equal data."""
    return [value._raftd_notes.get(NAMES), value._raftd_notes.get(VERSION), value._raftd_payload]


def compared(name: str, data: Any, notes: dict[str, Any], schema: schemas.Schema) -> Any:
    """Return the number, string or tuple that a stored value equals, or else a list of its data."""
    parts = schema.parts
    if schema.family == schemas.FLAG and any(part.is_fixed for part in parts.values()):
        return data
    if (
        schema.family == schemas.ENUM
        and type(data) is str
        and (part := parts.get(data))
        and part.first
    ):
        return schema.codec[1](part.first)
    if schema.family in schemas.RECORDS and type(data) is dict:
        if schema.family == schemas.TUPLE:
            return tuple(map(data.get, {**parts, **data}))
        ignored = {classes.FIELDS_SET, *(key for key in parts if not parts[key].is_compared)}
        data = {key: item for key, item in data.items() if key not in ignored}
    return [name, data, notes.get(NAMES), notes.get(VERSION)]


def fill(container: Callable[[Any], Any], items: Any) -> Any:
    """Make a stored set or dict, whose placeholders need no class to stay apart."""
    outer, applying.fills_container = applying.fills_container, True
    try:
        return converting(container, items)
    finally:
        applying.fills_container = outer


class _Hash(int):
    """Stands for a value in the hash of a tuple; a plain int would be reduced."""

    __hash__ = int.__int__


def _hash(data: Any) -> int:
    """Hash decoded data, so that loading a set does not compare each item with all others."""
    if isinstance(form := classes.BY_TYPE.get(type(data)), classes.Record):
        fields = form.write(data)  # Its own hash might use a placeholder.
        data = [fields.get(name) for name in form.names if form.is_compared(name)]
    if issubclass(type(data), dict):
        return hash(frozenset(zip(map(_hash, data), map(_hash, data.values()), strict=True)))
    if type(data) in (list, tuple):
        return hash(tuple(_Hash(_hash(item)) for item in data))
    try:
        return hash(data)
    except TypeError:  # The hash of its class may leave out a field that has none.
        return 0


def find(value: Any) -> Unknown | None:
    """Return a placeholder in a decoded value, unless it is in a field that is only carried."""
    waiting = [value] if applying.has_placeholders else []
    seen: dict[int, Any] = {}
    while waiting:
        part = waiting.pop()
        kind, form = type(part), classes.BY_TYPE.get(type(part))
        if id(part) in seen:
            continue
        seen[id(part)] = part
        if type(part) is Unknown:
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
