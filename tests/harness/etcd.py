"""Translates requests for ``kv`` between the admin protocol and etcd's JSON API."""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.json_format import MessageToDict, ParseDict

from raftwire.admin import Request, Response
from raftwire.proto.kv_pb2 import (
    KvCommand,
    KvQuery,
    KvQueryResult,
    KvResult,
    KvWatch,
    KvWatchEvents,
)

_PATHS: Final = {
    "put": "kv/put",
    "delete_range": "kv/deleterange",
    "txn": "kv/txn",
    "compact": "kv/compaction",
    "lease_grant": "lease/grant",
    "lease_revoke": "lease/revoke",
}


def asked(request: Request) -> tuple[str, dict[str, Any]]:
    """Return the path and the body of a request in etcd's API."""
    kind = request.WhichOneof("body")
    if kind == "leases":
        return "lease/keepalive", {"ID": request.leases.ids[0]}
    if kind == "watch":
        watch = _plain(KvWatch.FromString(request.watch.data))
        return "watch", {"create_request": watch | {"progress_notify": True}}
    if kind == "query":
        query = KvQuery.FromString(request.query.data)
        return "kv/range", _plain(getattr(query, query.WhichOneof("query") or ""))
    command = KvCommand.FromString(request.propose.data)
    name = command.WhichOneof("command") or ""
    fields = _plain(getattr(command, name))
    if name.startswith("lease"):
        fields = {field.upper(): value for field, value in fields.items()}
    for compare in fields.get("compare", ()):
        compare["target"] = "VALUE" if "value" in compare else "VERSION"
    for branch in {"success", "failure"} & fields.keys():
        fields[branch] = [{f"request_{k}": v for k, v in step.items()} for step in fields[branch]]
    return _PATHS[name], fields


def _plain(message: Any) -> dict[str, Any]:
    if getattr(message, "prefix", False):
        message.prefix, key = False, message.key
        message.range_end = key[:-1] + bytes((key[-1] + 1,)) if key else b"\0"
        message.key = key or b"\0"
    return MessageToDict(message, preserving_proto_field_name=True)


def answered(request: Request, found: dict[str, Any]) -> Response:
    """Return an answer of etcd's API as an answer of the admin protocol."""
    kind, response = request.WhichOneof("body"), Response()
    revision = int(found["header"]["revision"])
    if kind == "leases":
        left_ms = 1000 * int(found.get("TTL", 0))
        response.leases.leases.add(id=int(found["ID"]), left_ms=left_ms)
    elif kind == "query":
        response.query.result = _parsed(found, KvQueryResult(revision=revision)).SerializeToString()
    elif kind == "watch":
        response.watch.data = _parsed(found, KvWatchEvents(revision=revision)).SerializeToString()
    else:
        done = found.get("succeeded", "responses" not in found)
        result = KvResult(revision=revision, succeeded=done, deleted=int(found.get("deleted", 0)))
        for part in found.get("responses", ()):
            result.parts.add(range=_parsed(part.get("response_range", {}), KvQueryResult()))
        response.propose.result = result.SerializeToString()
    return response


def _parsed(found: dict[str, Any], message: Any) -> Any:
    return ParseDict(found, message, ignore_unknown_fields=True)
