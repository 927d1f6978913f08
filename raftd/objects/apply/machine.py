"""The state machine that applies the calls of a replicated object."""

import json
import logging
import threading
import time
from collections import OrderedDict
from functools import lru_cache
from typing import Any, Final

from raftd.objects.apply.costs import Costs
from raftd.objects.apply.executor import AppliedCommand, Executor
from raftd.objects.apply.loader import Loader
from raftd.objects.apply.persist import load_added, load_header
from raftd.objects.apply.queries import CHUNK, READ, Queries
from raftd.objects.apply.version1 import RECORD_KEY, apply_call, first_record, tables_of
from raftd.objects.calling.local import capture, place_of
from raftd.objects.format.batch import BATCH, BATCH_FEATURE, groups_in
from raftd.objects.format.calls import (
    INITIALIZE,
    Command,
    MethodSpec,
    join,
    parse_command,
)
from raftd.objects.format.codec import decode
from raftd.objects.format.tables import DELETED, OBJECT, Draft
from raftd.objects.state.base import VIEWS, Stateful, layout
from raftd.objects.state.publish import replace
from raftd.objects.state.runner import describe_need, fits
from raftd.objects.state.state import State
from raftd.state_machine.interface import (
    ApplyContext,
    CannotApply,
    Reader,
    StateMachine,
)

_SLOW_SECONDS: Final = 0.1
_RECENT_COMMANDS_MAX: Final = 1000
"""Number of recent commands whose checksums are kept to compare with other members."""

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
    """Return the default name under which a node stores an object."""
    name = getattr(instance, "name", None)
    return name if isinstance(name, str) and name else type(instance).__name__


class ObjectMachine(StateMachine):
    """Applies calls, stores their changes, and answers reads."""

    def __init__(self, state: State) -> None:
        self.state = state
        self.name = name_of(state.objects[""])
        self.node_id = 0
        self._kind = type(state.objects[""])
        self.version: int = self._kind._raftd_version
        self.costs = Costs()
        self._executor = Executor(state, self.costs)
        self._raftd_preloader = Loader()
        self._opened_with: Reader | None = None
        # The checksum and the method names of each, by index.
        self._recent_commands: OrderedDict[int, tuple[int, str]] = OrderedDict()
        self._parsed: tuple[bytes, tuple[bool, list[Command]]] | None = None
        self._queries = Queries(state)

    # --- loading ------------------------------------------------------------------------------

    def open(self, reader: Reader) -> None:
        """Load the state."""
        state, executor = self.state, self._executor
        if executor.rolled_back and reader is self._opened_with:
            executor.rolled_back = False
            return  # The node reopens a machine that has raised; nothing needs to be loaded.
        if state.initial is None:
            capture(state)
            state.initial = state.tables
        self._recent_commands.clear()
        self._opened_with = reader
        if (record := reader.get(RECORD_KEY)) is None:
            revision, state.string_keys = load_header(reader)
            self._executor = Executor(state, self.costs, None, revision)
            replace(state, self._raftd_preloader.load(reader), revision)
        else:
            self._executor = Executor(state, self.costs, record)
            self._publish_record(record, state.history.revision + 1)

    def _publish_record(self, record: bytes, revision: int) -> None:
        self.state.string_keys = True
        replace(self.state, tables_of(self._kind, record), revision)

    # --- versions of the class ----------------------------------------------------------------

    def features(self) -> frozenset[str]:
        """Return the replicated methods, each as ``path(signature) version``."""
        capture(self.state)
        return frozenset(
            f"{join(path, name)}({spec.signature}) {spec.version}"
            for path, instance in {"": self.state.objects[""], **self.state.prototypes}.items()
            for name, (spec, _) in layout(type(instance)).methods.items()
            if not spec.readonly
        ) | {BATCH_FEATURE}

    def _distinct_calls(self, data: bytes) -> tuple[bool, list[Command]]:
        """Return whether a command is a batch, and one call for each signature in it.

        The node asks several questions about a command, so the last answer is kept.
        """
        if self._parsed is None or self._parsed[0] is not data:
            command = parse_command(data)
            is_batch = command.name == BATCH
            self._parsed = data, (is_batch, _distinct_calls_in(command) if is_batch else [command])
        return self._parsed[1]

    def lacks(self, command: bytes, features: frozenset[str]) -> str:
        """Return the method that a member with these features lacks for a command."""
        try:
            is_batch, calls = self._distinct_calls(command)
        except RecursionError:
            return "the stack for arguments that are nested so deeply"
        if is_batch and BATCH_FEATURE not in features:
            return "batches of calls"
        for call in calls:
            if (is_batch or call.name != INITIALIZE) and not self._can_apply(call, features):
                return f"{self._kind.__name__}.{describe_need(call)}"
        return ""

    def _can_apply(self, call: Command, features: frozenset[str]) -> bool:
        path, _, name = call.name.rpartition(".")
        method = _methods(features).get(call.name)
        if path and path not in self.state.prototypes and path in self.state.objects:
            # A collection that a call has created has a built-in class on every member.
            spec, _ = layout(type(self.state.objects[path])).methods.get(name, (None, None))
            method = method or (spec and not spec.readonly and (spec.signature, 1)) or None
        return method is not None and fits(call, *method)

    def cluster_version_needed(self, command: bytes) -> int:
        try:
            is_batch, calls = self._distinct_calls(command)
        except RecursionError:
            return 1  # `lacks` refuses it.
        if is_batch:
            return 2
        (call,) = calls
        if call.extended or "." in call.name or call.name == INITIALIZE:
            return 2
        spec, _ = layout(self._kind).methods.get(call.name, (None, None))
        return 1 if spec is None else spec.cluster_version

    def frees_space(self, command: bytes) -> bool:
        try:
            return all(self._spec(call).frees_space for call in self._distinct_calls(command)[1])
        except (ValueError, KeyError, RecursionError):
            return False

    def _spec(self, call: Command) -> MethodSpec:
        path, _, name = call.name.rpartition(".")
        return layout(type(self.state.objects[path])).methods[name][0]

    # --- applying -----------------------------------------------------------------------------

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Run a call or a batch; the result includes a checksum of the changes."""
        started = time.perf_counter()
        self.costs.start()
        try:
            if context.settings.cluster_version < 2:
                applied = self._apply_version_1(context, command)
            else:
                applied = self._executor.apply(context, command)
        except ImportError as error:
            raise CannotApply(
                f"a method of {self._kind.__name__} needs a module that this member lacks"
                f" ({error}); install it"
            ) from error
        except BaseException as error:
            # These two may come from a signal, and are then meant for the program.
            in_main_thread = threading.current_thread() is threading.main_thread()
            if isinstance(error, Exception) or (
                in_main_thread and isinstance(error, (KeyboardInterrupt, SystemExit))
            ):
                raise
            raise CannotApply(
                f"a method of {self._kind.__name__} has raised {type(error).__name__}, which cannot"
                " be the result of a call; make it raise a subclass of Exception"
            ) from error
        if applied.groups:
            self._check_applied(applied, context.index, time.perf_counter() - started)
        return applied.result

    def _apply_version_1(self, context: ApplyContext, command: bytes) -> AppliedCommand:
        first = first_record(self.state)
        before = self._executor.record
        record, result, checksum = apply_call(self.state, first, before or first, command)
        context.put(RECORD_KEY, record)
        self._executor.record = record
        if record != before:
            self._publish_record(record, context.index)
        try:
            call = parse_command(command)
            self.costs.ran(call.name)
            return AppliedCommand(result, checksum, groups_in(call), call.seen)
        except ValueError:
            return AppliedCommand(result, checksum, [], [])

    # --- comparing members --------------------------------------------------------------------

    @property
    def seen(self) -> list[int]:
        """This node's id, and the index and checksum of the last call that it has applied."""
        if not self._recent_commands:
            return []
        index = next(reversed(self._recent_commands))
        return [self.node_id, index, self._recent_commands[index][0]]

    def _check_applied(self, applied: AppliedCommand, index: int, seconds: float) -> None:
        """Log a slow command, and a difference from the member that has sent it."""
        kind = self._kind.__name__
        names = " or ".join(sorted({group.name for group in applied.groups}))
        if seconds > _SLOW_SECONDS:
            count = sum(len(group.arguments) for group in applied.groups)
            _log.warning(
                "%s.%s took %.1f s, in which the node did nothing else; a leader that takes longer "
                "than the election timeout may be replaced",
                kind,
                names if count == 1 else f"{names} ({count} calls)",
                seconds,
            )
        if applied.seen:
            node_id, at, theirs = applied.seen
            mine, name = self._recent_commands.get(at, (theirs, ""))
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
        self._recent_commands[index] = applied.checksum, names
        if len(self._recent_commands) > _RECENT_COMMANDS_MAX:
            self._recent_commands.popitem(last=False)

    # --- reading ------------------------------------------------------------------------------

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Run a read-only method; for any other request, return the whole state as JSON."""
        if request.startswith((READ, CHUNK)):
            return self._queries.answer(request)
        return self._executor.record or self._whole_state(reader)

    def _whole_state(self, reader: Reader) -> bytes:
        """Return the state as at cluster version 1, where added attributes appear once changed."""
        values = self._dump("")
        for name, row in self.state.tables[""].rows.items():
            is_initial = name in self.state.unstored or row == load_added(reader, name)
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


def _distinct_calls_in(batch: Command) -> list[Command]:
    try:
        groups = groups_in(batch)
    except ValueError:
        return []  # Applying refuses it, but only at cluster version 2, which must be checked.
    return [
        group.call(args, batch)
        for group in groups
        for args in {len(args): args for args in group.arguments}.values()
    ]


@lru_cache(256)
def _methods(features: frozenset[str]) -> dict[str, tuple[str, int]]:
    """Return the signature and version of each method that a member has announced."""
    found = {}
    for feature in features:
        name, _, rest = feature.partition("(")
        signature, _, version = rest.rpartition(") ")
        if version.isdecimal() and feature != BATCH_FEATURE:
            found[name] = signature, int(version)
    return found
