"""The state machine that applies the calls of a replicated object."""

import json
import logging
import secrets
import time
from collections import OrderedDict
from functools import lru_cache
from typing import Any, Final

from raftd.objects import persist, version1
from raftd.objects.base import VIEWS, Stateful, layout
from raftd.objects.calls import INITIALIZE, Command, failure, join, parse_command, success
from raftd.objects.codec import decode, encode
from raftd.objects.fast_set import apply_set
from raftd.objects.local import capture, place_of
from raftd.objects.publish import commit, replace
from raftd.objects.runner import LOCAL_FAULTS, describe_need, fits, run_call, run_read
from raftd.objects.state import State
from raftd.objects.tables import DELETED, OBJECT, Draft
from raftd.objects.transaction import Transaction
from raftd.state_machine.interface import (
    ApplyContext,
    CannotApply,
    CommandRefused,
    Reader,
    StateMachine,
)

READ: Final = b"?"
"""Begins a query that calls a read-only method; a command follows."""
CHUNK: Final = b"+"
"""Begins a chunk of a long answer, and the query for the next one; ``token offset`` follows."""

_CHUNK_BYTES: Final = 1024 * 1024
_LONG_ANSWERS_MAX: Final = 16
_SLOW_SECONDS: Final = 0.1
_COMPARED_CALLS: Final = 1000
"""How many of the last calls can be compared with another member's."""

_log = logging.getLogger("raftd")


def machine_of(instance: Stateful) -> "ObjectMachine":
    """Return the state machine of an object.

    Raises:
        ValueError: The object is an attribute of another one.
    """
    state, path = place_of(instance)
    if path:
        raise ValueError(
            f"this {type(instance).__name__} is the attribute {path} of a"
            f" {type(state.objects['']).__name__}; use that object instead"
        )
    if state.machine is None:
        state.machine = ObjectMachine(state)
    machine: ObjectMachine = state.machine
    return machine


def name_of(instance: Stateful) -> str:
    """Return the name under which a node stores an object that it is given without one."""
    name = getattr(instance, "name", None)
    return name if isinstance(name, str) and name else type(instance).__name__


class ObjectMachine(StateMachine):
    """Applies calls, stores what they change, and answers reads."""

    def __init__(self, state: State) -> None:
        self.state = state
        self.name = name_of(state.objects[""])
        self.node_id = 0
        self._kind = type(state.objects[""])
        self.version: int = self._kind._raftd_version
        # The whole state, from the first call at cluster version 1 to the first one at 2.
        self._record: bytes | None = None
        self._calls: OrderedDict[int, tuple[int, str]] = OrderedDict()  # Checksum and method.
        self._parsed: tuple[bytes, Command] | None = None
        self._long_answers: OrderedDict[bytes, bytes] = OrderedDict()

    # --- loading ------------------------------------------------------------------------------

    def open(self, reader: Reader) -> None:
        """Load the state."""
        state = self.state
        if state.initial is None:
            capture(state)
            state.initial = state.tables
        self._calls.clear()
        self._record = reader.get(version1.RECORD_KEY)
        if self._record is None:
            revision, state.string_keys = persist.load_header(reader)
            replace(state, persist.load_tables(reader), revision)
        else:
            self._show_record(self._record, state.history.revision + 1)

    def _show_record(self, record: bytes, revision: int) -> None:
        self.state.string_keys = True
        replace(self.state, version1.tables_of(self._kind, record), revision)

    # --- versions of the class ----------------------------------------------------------------

    def features(self) -> frozenset[str]:
        """Return the replicated methods, each as ``path(signature) version``."""
        capture(self.state)
        return frozenset(
            f"{join(path, name)}({spec.signature}) {spec.version}"
            for path, instance in {"": self.state.objects[""], **self.state.prototypes}.items()
            for name, (spec, _) in layout(type(instance)).methods.items()
            if not spec.readonly
        )

    def _parse(self, command: bytes) -> Command:
        """Return the call in a command that is checked, and may be checked again at once."""
        if self._parsed is None or self._parsed[0] is not command:
            self._parsed = command, parse_command(command)
        return self._parsed[1]

    def lacks(self, command: bytes, features: frozenset[str]) -> str:
        """Return the method that a member with these features lacks for a call."""
        try:
            call = self._parse(command)
        except RecursionError:
            return "the stack for arguments that are nested so deeply"
        path, _, name = call.name.rpartition(".")
        method = _methods(features).get(call.name)
        if path and path not in self.state.prototypes and path in self.state.objects:
            # A collection that a call has made: its class is a built-in one on every member.
            spec, _ = layout(type(self.state.objects[path])).methods.get(name, (None, None))
            method = method or (spec and not spec.readonly and (spec.signature, 1)) or None
        if call.name == INITIALIZE or (method is not None and fits(call, *method)):
            return ""
        return f"{self._kind.__name__}.{describe_need(call)}"

    def cluster_version_needed(self, command: bytes) -> int:
        try:
            call = self._parse(command)
        except RecursionError:
            return 1  # `lacks` refuses it.
        if call.extended or "." in call.name or call.name == INITIALIZE:
            return 2
        spec, _ = layout(self._kind).methods.get(call.name, (None, None))
        return 1 if spec is None else spec.cluster_version

    def frees_space(self, command: bytes) -> bool:
        try:
            path, _, name = self._parse(command).name.rpartition(".")
            spec, _ = layout(type(self.state.objects[path])).methods[name]
        except (ValueError, KeyError, RecursionError):
            return False
        return spec.frees_space

    # --- applying -----------------------------------------------------------------------------

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Run one call; return its result or exception, and a checksum of what it changed."""
        started = time.perf_counter()
        try:
            if context.settings.cluster_version < 2:
                call, result, checksum = self._apply_version_1(context, command)
            else:
                call, result, checksum = self._apply(context, command)
        except ImportError as error:
            raise CannotApply(
                f"a method of {self._kind.__name__} needs a module that this member lacks"
                f" ({error}); install it"
            ) from error
        if call is not None:
            self._note(call, context.index, checksum, time.perf_counter() - started)
        return result

    def _apply_version_1(
        self, context: ApplyContext, command: bytes
    ) -> tuple[Command | None, bytes, int]:
        first = version1.first_record(self.state)
        before = self._record
        record, result, checksum = version1.apply_call(self.state, first, before or first, command)
        context.put(version1.RECORD_KEY, record)
        self._record = record
        if record != before:
            self._show_record(record, context.index)
        try:
            return parse_command(command), result, checksum
        except ValueError:
            return None, result, checksum

    def _apply(self, context: ApplyContext, command: bytes) -> tuple[Command, bytes, int]:
        state = self.state
        try:
            call = parse_command(command)
        except ValueError as error:
            raise CommandRefused(str(error), reason="malformed") from None
        if self._record is None and (checksum := apply_set(context, state, call)) is not None:
            return call, success(b"null", checksum), checksum
        transaction = Transaction(state, context.index)
        if call.name == INITIALIZE:
            self._initialize(context, transaction, call)
            return call, success(b"null"), 0
        try:
            value = run_call(transaction, call)
        except LOCAL_FAULTS:
            raise
        except Exception as error:
            return call, failure(error), 0
        self._convert(context)
        checksum = persist.store_changes(context, transaction)
        if checksum is not None:
            persist.store_header(context, state, context.index)
            commit(transaction)
        # The checksum makes members that differ have different log digests, which are compared.
        return call, success(value, checksum or 0), checksum or 0

    def _initialize(self, context: ApplyContext, transaction: Transaction, call: Command) -> None:
        try:
            persist.initialize(transaction, call.args)
        except (ValueError, TypeError, AttributeError, LookupError):
            raise CommandRefused("the initial values are malformed", reason="malformed") from None
        self._convert(context)
        if self.state.tables[""].rows.keys() - self.state.unstored:
            persist.store_added(context, transaction)
        persist.store_drafts(context, transaction)
        commit(transaction, announce=False)

    def _convert(self, context: ApplyContext) -> None:
        """Replace the record of cluster version 1 by rows."""
        if self._record is None:
            return
        state = self.state
        for name in state.tables[""].rows.keys() - state.unstored:
            persist.store_attribute(context, state, name)
        context.delete(version1.RECORD_KEY)
        persist.store_header(context, state, context.index)
        self._record = None

    # --- comparing members --------------------------------------------------------------------

    @property
    def seen(self) -> list[int]:
        """This node's id, and the index and checksum of the last call that it has applied."""
        if not self._calls:
            return []
        index = next(reversed(self._calls))
        return [self.node_id, index, self._calls[index][0]]

    def _note(self, call: Command, index: int, checksum: int, seconds: float) -> None:
        kind = self._kind.__name__
        if seconds > _SLOW_SECONDS:
            _log.warning(
                "%s.%s took %.1f s, in which the node did nothing else; a leader that takes longer "
                "than the election timeout may be replaced",
                kind,
                call.name,
                seconds,
            )
        if call.seen:
            node_id, at, theirs = call.seen
            mine, name = self._calls.get(at, (theirs, ""))
            if mine != theirs:
                _log.error(
                    "%s differs between node %d and node %d after %s (entry %d): the method is not "
                    "deterministic, or this one or an earlier one runs in another version",
                    kind,
                    self.node_id,
                    node_id,
                    name,
                    at,
                )
        self._calls[index] = checksum, call.name
        if len(self._calls) > _COMPARED_CALLS:
            self._calls.popitem(last=False)

    # --- reading ------------------------------------------------------------------------------

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Run a read-only method; for any other request, return the whole state as JSON."""
        if request.startswith(CHUNK):
            token, _, offset = request[1:].partition(b" ")
            if token not in self._long_answers or not offset.isdigit():
                raise CommandRefused("this answer is no longer kept; ask again", reason="expired")
            return self._chunk(token, int(offset))
        if not request.startswith(READ):
            return self._record or self._whole_state(reader)
        try:
            call = parse_command(request[1:])
            value = run_read(self.state, call.name, call.args, call.kwargs)
            answer = success(encode(value, f"the result of {call.name}", quiet=True))
        except Exception as error:
            answer = failure(error)
        if len(answer) <= _CHUNK_BYTES:
            return answer
        token = secrets.token_hex(8).encode()
        self._long_answers[token] = answer
        if len(self._long_answers) > _LONG_ANSWERS_MAX:
            self._long_answers.popitem(last=False)
        return self._chunk(token, 0)

    def _chunk(self, token: bytes, start: int) -> bytes:
        """Return the query for the next chunk, which is empty after the last, and this chunk."""
        answer, end = self._long_answers[token], start + _CHUNK_BYTES
        if end >= len(answer):
            del self._long_answers[token]
            return CHUNK + b"\n" + answer[start:]
        return b"%b%b %d\n%b" % (CHUNK, token, end, answer[start:end])

    def _whole_state(self, reader: Reader) -> bytes:
        """Return the state as at cluster version 1, where added attributes appear once changed."""
        values = self._dump("")
        for name, row in self.state.tables[""].rows.items():
            is_initial = name in self.state.unstored or row == persist.load_added(reader, name)
            if is_initial and not row.startswith(b"@") and self.state.history.revision:
                values.pop(name, None)
        return json.dumps(values).encode()

    def _dump(self, path: str) -> dict[str, Any]:
        values: dict[str, Any] = {}
        for name, row in sorted(self.state.tables[path].rows.items()):
            at = join(path, name)
            if name[0] == "_" or row == DELETED:
                continue
            if row in VIEWS:
                values[name] = VIEWS[row](Draft(self.state.tables[at]), at, bytes, False).copy()
            else:
                values[name] = self._dump(at) if row.startswith(OBJECT) else decode(row)
        return values


@lru_cache(256)
def _methods(features: frozenset[str]) -> dict[str, tuple[str, int]]:
    """Return the signature and version of each method that a member has announced."""
    found = {}
    for feature in features:
        name, _, rest = feature.partition("(")
        signature, _, version = rest.rpartition(") ")
        if version.isdecimal():
            found[name] = signature, int(version)
    return found
