"""Shows the commands of the key-value store as text, for ``raftctl log``."""

from __future__ import annotations

from raftctl.output import printable
from raftwire.proto import kv_pb2


def command_text(data: bytes) -> str:
    """Return a kv command as text, such as ``put greeting hello``; "" for other data."""
    from raftwire.proto import PARSE_ERRORS

    try:
        command = kv_pb2.KvCommand.FromString(data)
    except PARSE_ERRORS:
        return ""
    # Other data may parse by chance, but then does not encode to the same bytes.
    known = command.WhichOneof("command") and command.SerializeToString() == data
    return _text(command) if known else ""


def _text(command: kv_pb2.KvCommand) -> str:
    kind = command.WhichOneof("command")
    if kind == "put":
        lease = f" lease={command.put.lease}" if command.put.lease else ""
        return f"put {printable(command.put.key)} {printable(command.put.value)}{lease}"
    if kind == "delete_range":
        wanted = command.delete_range
        end = f" --to {printable(wanted.range_end)}" if wanted.range_end else ""
        return f"del {printable(wanted.key)}{' --prefix' if wanted.prefix else end}"
    if kind == "delete":
        return f"del {printable(command.delete.key)}"
    if kind == "cas":
        key, value = printable(command.cas.key), printable(command.cas.put)
        return f"cas {key} {'--delete' if command.cas.delete else value}"
    if kind == "txn":
        compared = ", ".join(printable(one.key) for one in command.txn.compare)
        then, otherwise = (
            "; ".join(map(_text, c)) for c in (command.txn.success, command.txn.failure)
        )
        otherwise = otherwise and f" else {otherwise}"
        return f"txn on {compared or '-'}: {then or '-'}{otherwise}"
    if kind == "range":
        return f"range {printable(command.range.key)}"
    if kind == "lease_grant":
        return f"lease {command.lease_grant.id} granted, ttl {command.lease_grant.ttl}s"
    if kind == "compact":
        return f"compact {command.compact.revision}"
    if kind == "deny":
        return f"{'allow' if command.deny.allow else 'deny'} {' '.join(command.deny.names)}"
    if kind == "lease_revoke":
        return f"lease {command.lease_revoke.id} revoked"
    return kind or "-"
