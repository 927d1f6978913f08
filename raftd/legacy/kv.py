"""The ``kv`` commands as release 0.1a applied them, running on converted records.

Results and refusal texts are part of the rolling digest, so they must not change.
"""

from typing import Any, Final

from raftd.legacy import messages
from raftd.legacy.history import InheritedHistory
from raftd.legacy.layout import DELETE, PUT, Change
from raftd.legacy.state import InheritedState
from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv.parsing import parser
from raftd.state_machine.kv.records import KEY, KEY_END, META_BYTES, pack_meta, unpack_meta
from raftwire.proto import PARSE_ERRORS

_KEY_BYTES_MAX: Final = 16 * 1024
_DELETE_KEYS_MAX: Final = 10_000
_ZERO_REVISION: Final = b"\x08\x00"
"""Protobuf leaves this field out, but 0.1a wrote it for a delete in an empty store."""

_parse: Final = parser(messages.Command)


class OldKv:
    """Put, delete, delete of a range, and compare-and-swap."""

    def __init__(self, state: InheritedState, history: InheritedHistory) -> None:
        self._state = state
        self._records = state.records
        self._history = history

    def apply(self, command: bytes) -> bytes:
        """Apply an old command and return its old-format result, or raise CommandRefused."""
        try:
            parsed = _parse(command)
        except PARSE_ERRORS:
            raise CommandRefused("this is not a command of the state machine 'kv'") from None
        kind = parsed.WhichOneof("command")
        if kind is None:
            raise CommandRefused("this is not a command that this version of 'kv' knows")
        methods = {
            "put": self._put,
            "delete": self._delete,
            "delete_range": self._delete_range,
            "cas": self._compare_and_swap,
        }
        result = messages.Result(succeeded=True)
        methods[kind](getattr(parsed, kind), result)
        result.revision = self._state.revision
        encoded: bytes = result.SerializeToString()
        return _ZERO_REVISION + encoded if kind == "delete" and not result.revision else encoded

    def _put(self, command: Any, result: Any) -> None:
        before = self._records.get(_stored_key(command.key))
        if command.prev_kv and before is not None:
            result.prev.CopyFrom(_pair(command.key, before))
        self._store(command.key, command.value, before)

    def _delete(self, command: Any, result: Any) -> None:
        before = self._records.get(_stored_key(command.key))
        if before is not None:
            if command.prev_kv:
                result.prev.CopyFrom(_pair(command.key, before))
            result.deleted = self._remove([(command.key, _modified(before))])

    def _delete_range(self, command: Any, result: Any) -> None:
        pairs = self._records.scan(*_span(command), limit=_DELETE_KEYS_MAX + 1)
        found = [(stored[1:], _modified(record)) for stored, record in pairs]
        if len(found) > _DELETE_KEYS_MAX:
            raise CommandRefused(
                f"the range holds more than {_DELETE_KEYS_MAX} keys, nothing was deleted; delete it"
                " in smaller ranges"
            )
        if found:
            result.deleted = self._remove(found)

    def _compare_and_swap(self, command: Any, result: Any) -> None:
        record = self._records.get(_stored_key(command.key))
        expect, then = command.WhichOneof("expect"), command.WhichOneof("then")
        if expect is None:
            raise CommandRefused("a compare-and-swap must say what it expects")
        flags = {expect, then} & {"absent", "present", "delete"}
        if not all(getattr(command, flag) for flag in flags):
            raise CommandRefused("absent, present and delete can only be true, or left out")
        if record is None:
            result.succeeded = expect == "absent"
        elif expect == "mod_revision":
            result.succeeded = _modified(record) == command.mod_revision
        elif expect == "value":
            result.succeeded = record[META_BYTES:] == command.value
        else:
            result.succeeded = expect == "present"
        if result.succeeded and then == "put":
            record = self._store(command.key, command.put, record)
        elif result.succeeded and then == "delete" and record is not None:
            result.deleted = self._remove([(command.key, _modified(record))])
            record = None
        if record is not None:
            result.current.CopyFrom(_pair(command.key, record))

    def _store(self, key: bytes, value: bytes, before: bytes | None) -> bytes:
        revision = self._state.revision + 1
        created, previous, version, _ = unpack_meta(before) if before else (revision, 0, 0, 0)
        record = pack_meta(created, revision, version + 1, 0) + value
        self._records.put(KEY + key, record)
        self._commit([Change(PUT, key, record, previous)])
        return record

    def _remove(self, found: list[tuple[bytes, int]]) -> int:
        """Delete keys, each given with its mod revision; return how many."""
        record = pack_meta(0, self._state.revision + 1, 0, 0)
        for key, _ in found:
            self._records.delete(KEY + key)
        self._commit([Change(DELETE, key, record, previous) for key, previous in found])
        return len(found)

    def _commit(self, changes: list[Change]) -> None:
        self._state.revision += 1
        self._history.add_revision(self._state.revision, self._records.log_time_ms, changes)
        self._history.trim()


def _stored_key(key: bytes) -> bytes:
    if not 0 < len(key) <= _KEY_BYTES_MAX:
        raise CommandRefused(f"a key has 1 to {_KEY_BYTES_MAX} bytes, not {len(key)}")
    return KEY + key


def _span(command: Any) -> tuple[bytes, bytes]:
    """Return the stored bounds of a range. In 0.1a an end of one zero byte is not special."""
    key: bytes = command.key
    if command.prefix:
        if command.range_end:
            raise CommandRefused("a request names a prefix or the end of a range, not both")
        bare = key.rstrip(b"\xff")
        return KEY + key, KEY + bare[:-1] + bytes((bare[-1] + 1,)) if bare else KEY_END
    if not command.range_end:
        return _stored_key(key), KEY + key + b"\x00"
    return KEY + key, KEY + command.range_end


def _modified(record: bytes) -> int:
    revision: int = unpack_meta(record)[1]
    return revision


def _pair(key: bytes, record: bytes) -> Any:
    created, modified, version, _ = unpack_meta(record)
    return messages.Pair(
        key=key,
        value=record[META_BYTES:],
        create_revision=created,
        mod_revision=modified,
        version=version,
    )
