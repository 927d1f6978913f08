"""Calls of replicated methods, and their results, as they are written to the log.

A command is the JSON list ``[name, args, kwargs, seen]``, and a result ``[text, error, checksum]``.
From cluster version 2 on, each may have a further element with details, and the name may be a path
such as ``stock.set``. An ordinary call is the same bytes at both versions, so that its idempotency
key stays valid when the cluster is upgraded.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from raftd.objects.format.codec import decode, encode, is_scalar, is_tagged, parse
from raftd.objects.format.failures import describe, rebuild
from raftd.objects.format.listing import Part

INITIALIZE: Final = "@initialize"
"""Name of the command that stores the initial values from ``__init__``."""

NO_KEYWORDS: Final = b"{}"

_NONE_PREFIX: Final = b'["null", "", '
NO_RESULT: Final = _NONE_PREFIX + b"0]"
"""The result of a call that has returned None."""


@dataclass(frozen=True, slots=True)
class MethodSpec:
    """A replicated or read-only method."""

    function: Callable[..., Any]
    name: str
    signature: str
    version: int = 1  # The version of the class in which its behaviour last changed.
    cluster_version: int = 1  # The lowest cluster version at which members can apply it.
    readonly: bool = False
    tuples: bool = False  # It restores tuples in its arguments itself.
    frees_space: bool = False  # It only removes data, so it is accepted while the disk is full.
    iterable: bool = False  # Its argument may be any iterable, and is sent as a list.
    listing: Part | None = None  # It returns this part of all ``items``; see `Listing`.


class Command(NamedTuple):
    """A call as it is in the log."""

    name: str
    args: list[Any]
    kwargs: dict[str, Any]
    seen: list[int]  # Node, index and checksum of the last call that the caller had applied.
    version: int = 1  # The version of the method's behaviour.
    caller_version: int = 0  # The version of the caller's class; 0 if not given.
    extended: bool = False  # It has details, which cluster version 1 does not know.


class ObjectCall:
    """A call that has not been sent yet.

    Attributes:
        args, kwargs: As JSON. They are encoded at once, so the caller may change them afterwards.

    Raises:
        Unstorable: An argument is not JSON.
    """

    __slots__ = ("args", "idempotency_key", "kwargs", "name", "spec", "timeout")

    def __init__(
        self,
        spec: MethodSpec,
        path: str,
        args: Sequence[Any],
        kwargs: dict[str, Any],
        idempotency_key: str = "",
        timeout: float | None = None,
    ) -> None:
        self.spec = spec
        self.name = join(path, spec.name)
        where, quiet = f"an argument of {spec.function.__qualname__}", spec.readonly or spec.tuples
        if spec.iterable:
            args, kwargs = [*map(list, args)], {name: list(value) for name, value in kwargs.items()}
        self.args = b"[%b]" % b",".join([encode(value, where, quiet=quiet) for value in args])
        self.kwargs = encode(kwargs, where, quiet=quiet) if kwargs else NO_KEYWORDS
        self.idempotency_key = idempotency_key
        self.timeout = timeout

    def arguments(self) -> tuple[list[Any], dict[str, Any]]:
        """Return copies of the positional and keyword arguments."""
        return decode(self.args), decode(self.kwargs)

    def command_v1(self, seen: Sequence[int]) -> bytes:
        """Return the command for cluster version 1."""
        return json.dumps([self.name, *self.arguments(), seen]).encode()

    def command(self, seen: Sequence[int] = (), version: int = 1, caller_version: int = 1) -> bytes:
        """Return the command for cluster version 2."""
        details: dict[str, Any] = {}
        args, kwargs = parse(self.args), parse(self.kwargs)
        if is_tagged(self.args + self.kwargs) and not all(
            map(is_scalar, (*args, *kwargs.values()))
        ):
            details["tagged"] = True
        if version > 1:
            details["version"] = version
        if caller_version > 1:
            details["caller_version"] = caller_version
        return json.dumps([self.name, args, kwargs, seen, *([details] if details else [])]).encode()


def join(path: str, name: str) -> str:
    """Return the path of an attribute or method of the object at ``path``."""
    return f"{path}.{name}" if path else name


def initialize_command(values: list[Any]) -> bytes:
    """Return the command that stores initial values."""
    return json.dumps([INITIALIZE, values, {}, []]).encode()


def parse_command(data: bytes) -> Command:
    """Return the call in a command; ValueError if it is none."""
    try:
        name, args, kwargs, seen, *rest = parse(data)
        version, caller_version = 1, 0
        if rest:
            (details,) = rest
            if details.get("tagged"):
                args, kwargs = decode(json.dumps([args, kwargs]).encode())
            version, caller_version = details.get("version", 1), details.get("caller_version", 0)
        well_formed = (
            type(name) is str
            and type(args) is type(seen) is list
            and type(kwargs) is dict
            and type(version) is type(caller_version) is int
            and version >= 1
            and (not seen or (len(seen) == 3 and type(seen[1]) is int))
            and (not kwargs or all(type(keyword) is str for keyword in kwargs))
        )
    except (ValueError, TypeError, LookupError, AttributeError):
        well_formed = False
    else:
        if well_formed:
            return Command(name, args, kwargs, seen, version, caller_version, bool(rest))
    raise ValueError('this is not a call of a method: write ["name", [args], {keywords}, []]')


def success(value: bytes) -> bytes:
    """Return the result of a call that has returned the encoded ``value``."""
    details = b', {"tagged": true}' if is_tagged(value) else b""
    return b'[%b, "", 0%b]' % (encode(value.decode(), ""), details)


def success_in_fragments(value: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the result of a call that has returned these fragments of JSON."""
    yield b'["'
    for fragment in value:
        yield encode(fragment.decode(), "")[1:-1]
    yield b'", "", 0, {"tagged": true}]'


def with_checksum(result: bytes, checksum: int) -> bytes:
    """Return the result of `success` with a checksum in it."""
    if not checksum:
        return result
    value, _, details = result.rpartition(b', "", 0')
    return b'%b, "", %d%b' % (value, checksum, details)


def failure(error: Exception) -> bytes:
    """Return the result of a call that has raised."""
    try:
        text = str(error)
    except Exception:
        text = ""
    return json.dumps([text, type(error).__name__, 0, describe(error)]).encode()


def outcome(result: bytes) -> Any:
    """Decode a result: return the call's value, or raise its exception."""
    if result.startswith(_NONE_PREFIX):
        return None
    text, error, _, *details = parse(result)
    if error:
        raise rebuild(error, text, details[0] if details else {})
    return decode(text.encode()) if details else json.loads(text)
