"""Values of replicated objects as JSON.

A dict that plain JSON cannot restore exactly is written as ``{"$raftd": [kind, ...]}``. A
subclass of a JSON type, such as a tuple or an IntEnum, becomes that type, with a warning.
Everything else is refused. No name in the data is ever imported.
"""

import json
import logging
from collections import Counter, OrderedDict, defaultdict
from functools import lru_cache
from typing import Any, Final

TAG: Final = "$raftd"

_TAG_BYTES: Final = b'"$raftd"'
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_FACTORIES: Final[dict[str, Any]] = {
    factory.__name__: factory for factory in (int, float, str, bool, list, dict, Counter)
}
_DICTS: Final[dict[str, Any]] = {kind.__name__: kind for kind in (dict, OrderedDict, Counter)}

_log = logging.getLogger("raftd")
_dumps = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
_parse_prefix = json.JSONDecoder().raw_decode
_quote = json.encoder.encode_basestring_ascii


class Unstorable(TypeError):
    """A value cannot be stored; the text names the attribute or argument that holds it."""

    __module__ = "raftd.objects.codec"  # Part of results and digests, so it never changes.


class ItemView:
    """A collection that is stored item by item. As part of another value it is copied."""

    __slots__ = ()

    def copy(self) -> Any:
        """Return the items as a dict or a list."""
        raise NotImplementedError


def encode(value: Any, where: str, *, string_keys: bool = False, quiet: bool = False) -> bytes:
    """Return ``value`` as JSON.

    Args:
        where: The attribute or argument, for errors and warnings.
        string_keys: Convert the keys of dicts to strings, as cluster version 1 does.
        quiet: Convert without a warning.

    Raises:
        Unstorable: It cannot be stored.
    """
    kind = type(value)
    if kind is str:
        return _quote(value).encode()
    if kind is int:
        return b"%d" % value
    if value is None:
        return b"null"
    if kind not in _SCALARS:
        value = _Encoder(where, string_keys, quiet).convert(value)
    return _dumps(value).encode()


def decode(data: bytes) -> Any:
    """Return the value that `encode` has converted to ``data``."""
    if _TAG_BYTES in data:
        return json.loads(data, object_hook=_restore)
    return parse(data)


def parse(data: bytes) -> Any:
    """Return ``json.loads(data)``, in half the time unless there is white space around it."""
    try:
        text = data.decode()
        value, end = _parse_prefix(text)
    except ValueError:
        return json.loads(data)
    return value if end == len(text) else json.loads(data)


def is_tagged(data: bytes) -> bool:
    """Return whether `decode` may differ from a plain JSON parser on ``data``."""
    return _TAG_BYTES in data


def is_scalar(value: object) -> bool:
    """Return whether ``value`` is JSON and cannot be changed in place."""
    return type(value) in _SCALARS


def string_key(key: object, where: str) -> str:
    """Return the string that JSON makes of a dict's key."""
    if isinstance(key, str):
        return str.__str__(key)
    if key is None or isinstance(key, (int, float)):
        _warn(where, f"a key of type {type(key).__name__}", "str")
        return _dumps(key)
    raise Unstorable(f"{where} has a key of type {type(key).__name__}; its keys are strings")


def hashable(value: Any) -> Any:
    """Return a decoded key or set member with its lists as tuples again."""
    return tuple(map(hashable, value)) if type(value) is list else value


@lru_cache(1024)
def _warn(where: str, given: str, stored: str) -> None:
    _log.warning("%s holds %s, which is stored as %s and read back as that", where, given, stored)


class _Encoder:
    """Converts one value to a form that the json module writes without loss."""

    __slots__ = ("_parents", "_quiet", "_string_keys", "_where")

    def __init__(self, where: str, string_keys: bool, quiet: bool) -> None:
        self._where = where
        self._string_keys = string_keys
        self._quiet = quiet
        self._parents: set[int] = set()

    def convert(self, value: Any) -> Any:
        if type(value) in _SCALARS:
            return value
        if isinstance(value, ItemView):
            return self.convert(value.copy())
        if isinstance(value, (dict, list, tuple)):
            if id(value) in self._parents:
                raise Unstorable(f"{self._where} contains itself, which cannot be stored")
            self._parents.add(id(value))
            converted = self._dict(value) if isinstance(value, dict) else self._list(value)
            self._parents.remove(id(value))
            return converted
        for base in (str, int, float):
            if isinstance(value, base):
                self._report_conversion(value, base)
                return value
        advice = "use dict, list, str, int, float, bool and None"
        if isinstance(value, (set, frozenset)):
            advice = "use a list, or make a raftd.ReplicatedSet an attribute"
        raise Unstorable(
            f"{self._where} holds a value of type {type(value).__name__}, which cannot be stored;"
            f" {advice}"
        )

    def _report_conversion(self, value: object, stored: type) -> None:
        if not self._quiet:
            _warn(self._where, f"a value of type {type(value).__name__}", stored.__name__)

    def _list(self, value: list[Any] | tuple[Any, ...]) -> list[Any]:
        if type(value) is not list:
            self._report_conversion(value, list)
        return [item if type(item) in _SCALARS else self.convert(item) for item in value]

    def _dict(self, value: dict[Any, Any]) -> dict[str, Any]:
        kind = self._kind(value)
        if not all(type(key) is str for key in value):
            if self._string_keys:
                value = {string_key(key, self._where): item for key, item in value.items()}
            else:
                return self._pairs(kind, value)
        if kind != ["dict"] or TAG in value:
            return self._pairs(kind, value)
        return {k: v if type(v) in _SCALARS else self.convert(v) for k, v in value.items()}

    def _kind(self, value: dict[Any, Any]) -> list[str]:
        name = type(value).__name__
        if _DICTS.get(name) is type(value):
            return [name]
        if type(value) is defaultdict:
            factory = getattr(value.default_factory, "__name__", "")
            if factory in _FACTORIES and _FACTORIES[factory] is value.default_factory:
                return [name, factory]
        self._report_conversion(value, dict)
        return ["dict"]

    def _pairs(self, kind: list[str], value: dict[Any, Any]) -> dict[str, Any]:
        return {TAG: [*kind, [[self._key(k), self.convert(v)] for k, v in value.items()]]}

    def _key(self, key: Any) -> Any:
        return list(map(self._key, key)) if isinstance(key, tuple) else self.convert(key)


def _restore(found: dict[str, Any]) -> Any:
    if TAG not in found:
        return found
    kind, *factory, pairs = found[TAG]
    items = {hashable(key): value for key, value in pairs}
    return defaultdict(_FACTORIES[factory[0]], items) if factory else _DICTS[kind](items)
