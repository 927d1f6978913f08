"""Calls of replicated methods, and their results, as they are written to the log.

A command is the JSON list ``[name, args, kwargs, seen]``, and a result ``[text, error, checksum]``.
From cluster version 2 on, each may have a further element with details, and the name may be a path
such as ``stock.set``. An ordinary call is the same bytes at both versions, so that its idempotency
key stays valid when the cluster is upgraded. From version 3 on, text need not be escaped as ASCII.

From version 4 on, a result with instances of declared classes has the id of the recorded schemas
among its details, so that a client knows when to fetch them.
"""

import copy
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from raftd.objects.format.codec import (
    CLASS_BYTES,
    TAG,
    Need,
    Unreadable,
    decode,
    decode_given,
    dump,
    encode,
    is_scalar,
    is_tagged,
    parse,
    parse_text,
)
from raftd.objects.format.encoded import has_notes, is_typed, without_defaults, without_notes
from raftd.objects.format.failures import describe, rebuild
from raftd.objects.format.features import applying
from raftd.objects.format.instances import as_unstored, new_value
from raftd.objects.format.listing import Part
from raftd.objects.format.schemas import Schema

INITIALIZE: Final = "@initialize"
"""Name of the command that stores the initial values from ``__init__``."""

NO_KEYWORDS: Final = b"{}"

NOT_A_CALL: Final = 'this is not a call of a method: write ["name", [args], {keywords}, []]'

COMMAND_DEPTH_MAX: Final = 900
"""Levels of JSON in a command, which every supported version of Python can parse."""

_TAGGED_END: Final = b'"tagged": true}]'
_SUCCESS_END: Final = re.compile(
    rb', "", (\d+)(?:, \{(?:"schemas": "(\w+)", )?"tagged": true\})?\]$'
)
_SUCCESS_END_BYTES: Final = 70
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
    needs: frozenset[Need] = frozenset()  # What it needs beyond cluster version 2.
    exact: bool = False  # It is a read whose caller can decode tuples.


class ObjectCall:
    """A call that has not been sent yet.

    Attributes:
        args, kwargs: As JSON. They are encoded at once, so the caller may change them afterwards.

    Raises:
        Unstorable: An argument cannot be stored.
    """

    __slots__ = ("_exact", "args", "idempotency_key", "kwargs", "name", "spec", "timeout")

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
        self._exact = b""  # The arguments of a read with their tuples, if they have any.
        if spec.readonly and (kwargs or not all(map(is_scalar, args))):
            both = encode([list(args), kwargs], where, quiet=True, exact=True)
            self._exact = b"" if both == b"[%b,%b]" % (self.args, self.kwargs) else both

    def arguments(self) -> tuple[list[Any], dict[str, Any]]:
        """Return copies of the positional and keyword arguments."""
        both = self._exact or b"[%b,%b]" % (self.args, self.kwargs)
        args, kwargs = as_unstored(new_value, both.decode(), parse_text)
        return args, kwargs

    @property
    def has_escapes(self) -> bool:
        """Whether its command is shorter in UTF-8."""
        return b"\\u" in self.args or b"\\u" in self.kwargs

    @property
    def has_notes(self) -> bool:
        """Whether its command is another one below cluster version 4."""
        return has_notes(self.args) or has_notes(self.kwargs)

    def without_notes(self) -> "ObjectCall":
        """Return the call as it is sent below cluster version 4."""
        if not self.has_notes:
            return self
        call = copy.copy(self)
        call.args, call.kwargs = without_notes(self.args), without_notes(self.kwargs)
        return call

    def command_v1(self, seen: Sequence[int]) -> bytes:
        """Return the command for cluster version 1; one that it refuses if there is none."""
        if is_typed(self.args + self.kwargs):
            return self.command(seen)
        return json.dumps([self.name, *self.arguments(), seen]).encode()

    def command(
        self,
        seen: Sequence[int] = (),
        version: int = 1,
        caller_version: int = 1,
        *,
        utf8: bool = False,
    ) -> bytes:
        """Return the command for cluster version 2, or with ``utf8`` for version 3."""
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
        if self.spec.readonly:  # A node of 0.2.0 passes over this, and gives lists for tuples.
            details["exact"] = self._exact.decode()
        command = [self.name, args, kwargs, seen, *([details] if details else [])]
        return dump(command, utf8=True) if utf8 else json.dumps(command).encode()


def join(path: str, name: str) -> str:
    """Return the path of an attribute or method of the object at ``path``."""
    return f"{path}.{name}" if path else name


def initialize_command(values: list[Any], *, utf8: bool = False, **keywords: Any) -> bytes:
    """Return the command that stores initial values."""
    command = [INITIALIZE, values, keywords, []]
    return dump(command, utf8=True) if utf8 else json.dumps(command).encode()


def parse_command(data: bytes, *, is_read: bool = False, needs: set[Need] | None = None) -> Command:
    """Return the call in a command; ValueError if it is none.

    Args:
        needs: Receives what its values need, as far as they were read, even if it is malformed.
    """
    needs = set() if needs is None else needs
    try:
        name, args, kwargs, seen, *rest = parse(data)
        version, caller_version, exact = 1, 0, False
        if rest:
            (details,) = rest
            exact = is_read and "exact" in details
            if exact and details["exact"]:
                args, kwargs = decode_given(details["exact"].encode(), needs)
            elif details.get("tagged"):
                both = json.dumps([args, kwargs]).encode()
                tries = applying.transaction is None  # No proposer has tried a nested call.
                args, kwargs = decode_given(both, needs, ordered=not is_read, tries=tries)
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
    except Unreadable:
        raise
    except ValueError, TypeError, LookupError, AttributeError:
        well_formed = False
    else:
        if well_formed:
            return Command(
                name,
                args,
                kwargs,
                seen,
                version,
                caller_version,
                bool(rest),
                frozenset(needs),
                exact,
            )
    raise ValueError(NOT_A_CALL)


def success(value: bytes, schemas_id: str = "") -> bytes:
    """Return the result of a call that has returned the encoded ``value``."""
    end = _details(schemas_id if CLASS_BYTES in value else "") if is_tagged(value) else b"]"
    return b'[%b, "", 0%b' % (encode(value.decode(), ""), end)


def _details(schemas_id: str) -> bytes:
    """Return the end of a result whose value has tags."""
    schemas = b'"schemas": "%b", ' % schemas_id.encode() if schemas_id else b""
    return b", {" + schemas + _TAGGED_END


def success_in_fragments(value: Iterable[bytes], schemas_id: str) -> Iterator[bytes]:
    """Yield the result of a call that has returned these fragments of JSON."""
    yield b'["'
    for fragment in value:
        yield encode(fragment.decode(), "")[1:-1]
    yield b'", "", 0' + _details(schemas_id)


def with_checksum(result: bytes, checksum: int) -> bytes:
    """Return the result of `success` with a checksum in it."""
    if not checksum:
        return result
    value, _, details = result.rpartition(b', "", 0')
    return b'%b, "", %d%b' % (value, checksum, details)


def checksum_in(result: bytes) -> int | None:
    """Return the checksum in the result of a single call; None if it has raised."""
    found = _SUCCESS_END.search(result[-_SUCCESS_END_BYTES:])
    return int(found[1]) if found else None


def schemas_id_in(result: bytes) -> str:
    """Return the id of the schemas with which a result was written; empty if it needs none."""
    if result.endswith(_TAGGED_END) and (
        found := _SUCCESS_END.search(result[-_SUCCESS_END_BYTES:])
    ):
        return (found[2] or b"").decode()
    return str(parse(result)[3].get("schemas", "")) if is_failure(result) else ""


def failure(error: BaseException, schemas_id: str = "") -> bytes:
    """Return the result of a call that has raised."""
    try:
        text = str(error)
    except Exception:
        text = ""
    details = describe(error)
    if schemas_id and ("typed_args" in details or "typed_attributes" in details):
        details = {"schemas": schemas_id, **details}
    return json.dumps([text, type(error).__name__, 0, details]).encode()


def is_failure(result: bytes) -> bool:
    """Return whether the result of a call, at cluster version 2 or later, is an exception."""
    return result.endswith(b"}}]")


def shortened(result: bytes) -> bytes:
    """Return the result of a call that has raised, with nothing but the class of its exception."""
    _, name, _, details = parse(result)
    kind = {"module": details["module"], "class": details["class"], "attributes": {}}
    text = "the details of this exception were too long to keep for a retry"
    return json.dumps([text, name, 0, kind]).encode()


def portable(result: bytes, *, names_failures: bool) -> bytes:
    """Return the part of a call's or a batch's result that members must agree on.

    Of an exception that is at most the name of its class. Its text may differ between versions of
    Python, and may show an address or the order of a set.
    """
    if b"}]" not in result:
        return result
    lines = result.split(b"\n")
    for number, line in enumerate(lines):
        # A class that overrides ``apply`` may return anything.
        with suppress(ValueError, TypeError, LookupError, AttributeError, RecursionError):
            if is_failure(line):
                name = parse(line)[1].encode()
                lines[number] = name if names_failures else b"raised"
            elif line.endswith(_TAGGED_END):
                text, _, checksum, _ = parse(line)
                lines[number] = b"%d %b" % (checksum, without_defaults(text.encode()))
    return b"\n".join(lines)


def outcome(result: bytes, schemas: Mapping[str, Schema] | None = None) -> Any:
    """Decode a result: return the call's value, or raise its exception."""
    if result.startswith(_NONE_PREFIX):
        return None
    if schemas and result.endswith(b"}]"):
        outer, applying.schemas = applying.schemas, schemas
        try:
            return outcome(result)
        finally:
            applying.schemas = outer
    text, error, _, *details = parse(result)
    if error:
        raise rebuild(error, text, details[0] if details else {})
    # Only a result with details can have tags; at cluster version 1 such a key is the program's.
    return json.loads(text) if TAG in text and not details else decode(text.encode())
