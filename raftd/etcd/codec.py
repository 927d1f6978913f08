"""etcd's v3 API in its JSON form: fields, commands of ``kv``, their answers, and errors.

A field that is not known here is refused: it could change what the request means.
"""

import base64
import binascii
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from raftwire.errors import AdminError, Code
from raftwire.proto import kv_pb2 as pb

INVALID: Final = 3
NOT_FOUND: Final = 5
DENIED: Final = 7
EXHAUSTED: Final = 8
PRECONDITION: Final = 9
OUT_OF_RANGE: Final = 11
UNIMPLEMENTED: Final = 12
INTERNAL: Final = 13
UNAVAILABLE: Final = 14
UNAUTHENTICATED: Final = 16

HTTP_STATUS: Final = {
    INVALID: 400, NOT_FOUND: 404, DENIED: 403, EXHAUSTED: 429, PRECONDITION: 400, OUT_OF_RANGE: 400,
    UNIMPLEMENTED: 501, INTERNAL: 500, UNAVAILABLE: 503, UNAUTHENTICATED: 401,
}  # fmt: skip
"""The status of an answer, by gRPC's code, as in grpc-gateway."""

TXN_DEPTH_MAX: Final = 8
"""Transactions inside each other."""

ITEMS_MAX: Final = 10_000
"""Objects and commas in one request, which is read in one step: other work waits for it."""

COMPACTED: Final = (OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE: Final = (OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
TOO_LARGE: Final = (INVALID, "etcdserver: request is too large")
NO_KEY: Final = (INVALID, "etcdserver: key is not provided")

_TIMED_OUT: Final = (UNAVAILABLE, "etcdserver: request timed out")
_CODES: Final[Mapping[str, tuple[int, str]]] = {
    Code.PERMISSION: (DENIED, "etcdserver: permission denied"),
    Code.NO_LEADER: (UNAVAILABLE, "etcdserver: no leader"),
    Code.NOT_LEADER: (UNAVAILABLE, "etcdserver: leader changed"),
    Code.LEADERSHIP_LOST_UNKNOWN: (UNAVAILABLE, "etcdserver: leader changed"),
    Code.SHUTTING_DOWN: (UNAVAILABLE, "etcdserver: server stopped"),
    Code.OVERLOADED: (EXHAUSTED, "etcdserver: too many requests"),
    Code.QUOTA: (EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
    Code.TOO_LARGE: TOO_LARGE,
    Code.COMPACTED: COMPACTED,
    Code.UNSUPPORTED: (UNIMPLEMENTED, "not supported"),
    Code.INTERNAL: (INTERNAL, "internal error"),
    Code.CORRUPT: (INTERNAL, "etcdserver: corrupt cluster"),
}
_REFUSALS: Final = {
    "there is no lease": (NOT_FOUND, "etcdserver: requested lease not found"),
    "there is no such key": (INVALID, "etcdserver: key not found"),
    "lease": (PRECONDITION, "etcdserver: lease already exists"),
    "a lease lasts": (OUT_OF_RANGE, "etcdserver: too large lease TTL"),
    "a transaction can change a key": (
        INVALID, "etcdserver: duplicate key given in txn request",
    ),
    "a transaction has at most": (INVALID, "etcdserver: too many operations in txn request"),
    "the newest revision": FUTURE,
    "changes before revision": COMPACTED,
}  # fmt: skip
"""What ``kv`` refuses, by how it says so, and how etcd does: clients compare its texts."""

# Of a number that is too large, so many digits say that; all of them would take long.
_DECODER: Final = json.JSONDecoder(parse_int=lambda digits: int(digits[:20]))
_NOT_SPACE: Final = re.compile(r"\S")
_RELATIONS: Final = ("EQUAL", "GREATER", "LESS", "NOT_EQUAL")
_TARGETS: Final = ("VERSION", "CREATE", "MOD", "VALUE", "LEASE")
_COMPARED: Final = ("version", "create_revision", "mod_revision", "value", "lease")


class Refused(Exception):
    """A request that is answered with an error, as etcd says it; ``reason`` adds what happened."""

    def __init__(self, code: int, text: str, reason: str = "") -> None:
        super().__init__(text)
        self.code, self.text, self.reason = code, text, reason

    @classmethod
    def of(cls, error: AdminError) -> "Refused":
        """Return how etcd says what this node says."""
        if error.code == Code.REFUSED:
            for begin, (code, text) in _REFUSALS.items():
                if error.message.startswith(begin):
                    return cls(code, text, error.message)
            return cls(INVALID, error.message)
        code, text = _CODES.get(error.code, _TIMED_OUT)
        return cls(code, text, error.message)

    def as_dict(self) -> dict[str, Any]:
        said = {"error": self.text, "code": self.code, "message": self.text}
        return said | ({"reason": self.reason} if self.reason else {})


def messages(body: bytes) -> Iterator["Fields"]:
    """Yield the JSON messages of a request, one after the other; one without fields if none."""
    if body.count(b"{") + body.count(b",") > ITEMS_MAX:
        raise Refused(*TOO_LARGE)
    end = 0
    try:
        text = body.decode().strip() or "{}"
        while start := _NOT_SPACE.search(text, end):
            found, end = _DECODER.raw_decode(text, start.start())
            yield Fields(found)
    except (ValueError, RecursionError) as error:
        raise Refused(INVALID, f"the request is not valid JSON: {error}") from None


def message(body: bytes) -> "Fields":
    """Return the only JSON message of a request."""
    found, *others = messages(body)
    if others:
        raise Refused(INVALID, "the request has more than one JSON object")
    return found


class Fields:
    """The fields of a JSON message. Each must be read once; ``end`` refuses those that are left."""

    def __init__(self, found: object) -> None:
        if not isinstance(found, dict):
            raise Refused(INVALID, "a request is a JSON object")
        self._left = {_snake(name): value for name, value in found.items() if value is not None}

    def _take(self, name: str, kind: type, default: Any, what: str) -> Any:
        value = self._left.pop(name, default)
        if type(value) is not kind:
            raise Refused(INVALID, f"{name} must be {what}")
        return value

    def flag(self, name: str) -> bool:
        return bool(self._take(name, bool, False, "true or false"))

    def number(self, name: str) -> int:
        """Return a number from 0, which may be written as text, as JSON has no 64-bit integers."""
        value = self._left.pop(name, 0)
        if isinstance(value, str) and re.fullmatch(r"\d{1,19}", value, re.ASCII):
            value = int(value)
        if type(value) is not int or not 0 <= value < 2**63:
            raise Refused(INVALID, f"{name} must be an integer from 0 to 2^63-1")
        return value

    def data(self, name: str) -> bytes:
        """Return bytes, which are written in base64."""
        text = self._take(name, str, "", "base64")
        try:
            # Many encoders write lines.
            text = "".join(text.split()).replace("-", "+").replace("_", "/")
            return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
        except (binascii.Error, ValueError):
            raise Refused(INVALID, f"{name} is not valid base64") from None

    def choice(self, name: str, words: Sequence[str]) -> str:
        """Return one of some words, which may be written as its number."""
        value = self._left.pop(name, words[0])
        if type(value) is int and 0 <= value < len(words):
            return words[value]
        if value not in words:
            raise Refused(INVALID, f"{name} must be one of {', '.join(words)}")
        return str(value)

    def message(self, name: str) -> "Fields":
        return Fields(self._left.pop(name, {}))

    def many(self, name: str) -> list["Fields"]:
        return [Fields(each) for each in self._take(name, list, [], "a list")]

    def words(self, name: str, words: Sequence[str]) -> set[str]:
        found = self._take(name, list, [], "a list")
        return {Fields({name: each}).choice(name, words) for each in found}

    def names(self) -> set[str]:
        return set(self._left)

    def range(self) -> tuple[bytes, bytes]:
        """Return the first key and the end of a range; no end: one key."""
        key, end = self.data("key"), self.data("range_end")
        if not key:
            raise Refused(*NO_KEY)
        return key, end

    def order(self) -> tuple[str, bool]:
        """Return by what a range is sorted, and whether in descending order."""
        target = self.choice("sort_target", pb.KvRange.Target.keys())
        return target, self.choice("sort_order", ("NONE", "ASCEND", "DESCEND")) == "DESCEND"

    def end(self) -> None:
        """Refuse fields that were not read: they are not supported."""
        if self._left:
            raise Refused(INVALID, f"the field {min(self._left)} is not supported here")


def _snake(name: str) -> str:
    if name.islower() or name.isupper() or len(name) > 40:  # No field has such a long name.
        return name
    return re.sub("([A-Z])", r"_\1", name).lower()


def put(fields: Fields) -> pb.KvCommand:
    key, _ = fields.range()
    wanted = pb.KvPut(
        key=key, value=fields.data("value"), prev_kv=fields.flag("prev_kv"),
        lease=fields.number("lease"), ignore_value=fields.flag("ignore_value"),
        ignore_lease=fields.flag("ignore_lease"),
    )  # fmt: skip
    fields.end()
    if wanted.ignore_value and wanted.value:
        raise Refused(INVALID, "etcdserver: value is provided")
    if wanted.ignore_lease and wanted.lease:
        raise Refused(INVALID, "etcdserver: lease is provided")
    return pb.KvCommand(put=wanted)


def delete_range(fields: Fields) -> pb.KvCommand:
    key, end = fields.range()
    wanted = pb.KvDeleteRange(key=key, range_end=end, prev_kv=fields.flag("prev_kv"))
    fields.end()
    return pb.KvCommand(delete_range=wanted)


def _range(fields: Fields) -> pb.KvCommand:
    """Return the command of a range inside a transaction."""
    key, end = fields.range()
    target, descending = fields.order()
    wanted = pb.KvRange(
        key=key, range_end=end, limit=min(fields.number("limit"), 2**32 - 1),
        keys_only=fields.flag("keys_only"), count_only=fields.flag("count_only"),
        sort_target=target, descending=descending,
    )  # fmt: skip
    fields.flag("serializable")
    if fields.number("revision"):
        raise Refused(UNIMPLEMENTED, "a range inside a transaction reads the newest revision")
    fields.end()
    return pb.KvCommand(range=wanted)


def compact(fields: Fields) -> pb.KvCommand:
    wanted = pb.KvCompact(revision=fields.number("revision"))
    fields.flag("physical")  # Space is given back without being asked.
    fields.end()
    return pb.KvCommand(compact=wanted)


def txn(fields: Fields, depth: int = 1) -> pb.KvCommand:
    if depth > TXN_DEPTH_MAX:
        raise Refused(INVALID, f"at most {TXN_DEPTH_MAX} transactions can be inside each other")
    wanted = pb.KvTxn(
        compare=map(_compare, fields.many("compare")),
        success=[_step(each, depth) for each in fields.many("success")],
        failure=[_step(each, depth) for each in fields.many("failure")],
    )
    fields.end()
    return pb.KvCommand(txn=wanted)


_STEPS: Final[Mapping[str, Callable[[Fields], pb.KvCommand]]] = {
    "request_put": put,
    "request_delete_range": delete_range,
    "request_range": _range,
}


def _step(fields: Fields, depth: int) -> pb.KvCommand:
    names = fields.names()
    name = names.pop() if len(names) == 1 else ""
    if name == "request_txn":
        return txn(fields.message(name), depth + 1)
    if name not in _STEPS:
        raise Refused(
            INVALID, f"a step of a transaction is one of {', '.join(_STEPS)}, request_txn"
        )
    return _STEPS[name](fields.message(name))


def _compare(fields: Fields) -> pb.KvCompare:
    key, end = fields.range()
    name = _COMPARED[_TARGETS.index(fields.choice("target", _TARGETS))]
    relation = fields.choice("result", _RELATIONS)
    value: Any = fields.data(name) if name == "value" else fields.number(name)
    fields.end()
    return pb.KvCompare(key=key, range_end=end, relation=relation, **{name: value})


def pair(found: pb.KeyValue) -> dict[str, Any]:
    """Return a pair; numbers are text, and what is 0 or empty is left out."""
    shown: dict[str, Any] = {"key": base64.b64encode(found.key).decode()}
    for name in ("create_revision", "mod_revision", "version", "lease"):
        if number := getattr(found, name):
            shown[name] = str(number)
    if found.value:
        shown["value"] = base64.b64encode(found.value).decode()
    return shown


def event(found: pb.KvWatchEvent) -> dict[str, Any]:
    shown: dict[str, Any] = {"type": "DELETE"} if found.type == pb.KvWatchEvent.DELETE else {}
    shown["kv"] = pair(found.kv)
    return shown | ({"prev_kv": pair(found.prev)} if found.HasField("prev") else {})


def range_result(
    found: Iterable[pb.KeyValue], count: int, more: bool, header: Mapping[str, str]
) -> dict[str, Any]:
    pairs = [pair(each) for each in found]
    shown = {"header": header, "kvs": pairs, "more": more, "count": str(count) if count else ""}
    return {name: value for name, value in shown.items() if value}


def result(command: pb.KvCommand, found: pb.KvResult, header: Mapping[str, str]) -> dict[str, Any]:
    """Return what came of a command, and of each inside a transaction."""
    kind = command.WhichOneof("command")
    if kind == "txn":
        steps = command.txn.success if found.succeeded else command.txn.failure
        shown: dict[str, Any] = {"header": header}
        shown |= {"succeeded": True} if found.succeeded else {}
        shown["responses"] = [
            {f"response_{step.WhichOneof('command')}": result(step, part, header)}
            for step, part in zip(steps, found.parts, strict=True)
        ]
        return shown
    if kind == "range":
        page = found.range
        return range_result(page.kvs, max(page.count, len(page.kvs) + page.more), page.more, header)
    shown = {"header": header} | ({"deleted": str(found.deleted)} if found.deleted else {})
    if found.prev:
        previous = [pair(each) for each in found.prev]
        shown |= {"prev_kvs": previous} if kind == "delete_range" else {"prev_kv": previous[0]}
    return shown
