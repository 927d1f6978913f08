"""The state machine that applies the calls of a replicated object."""

import json
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from raftd.objects.apply import admission, initial, recording
from raftd.objects.apply.abilities import Abilities
from raftd.objects.apply.costs import Costs
from raftd.objects.apply.executor import AppliedCommand, Executor
from raftd.objects.apply.loader import Loader
from raftd.objects.apply.persist import (
    digest_of_store,
    load_added,
    load_header,
    load_removed_caches,
)
from raftd.objects.apply.queries import ASK_AGAIN, CHUNK, READ, Queries
from raftd.objects.apply.version1 import RECORD_KEY, apply_call, first_record, tables_of
from raftd.objects.calling.local import capture, place_of
from raftd.objects.format import classes, log
from raftd.objects.format.batch import groups_in, remembered
from raftd.objects.format.calls import join, parse_command, portable
from raftd.objects.format.codec import decode, encode
from raftd.objects.format.defaults import follow
from raftd.objects.format.features import ROWS_VERSION, applying, features_at, using_schemas
from raftd.objects.format.pydantic_fields import is_redirected
from raftd.objects.format.tables import DELETED, OBJECT, Draft
from raftd.objects.state.aliases import note_aliases
from raftd.objects.state.base import VIEWS, Stateful, attributes_of
from raftd.objects.state.caches import note_initial_caches
from raftd.objects.state.captured import forget_unused, note_replaced, warn_of_unseen
from raftd.objects.state.private import note_initial_private
from raftd.objects.state.publish import empty_caches, replace
from raftd.objects.state.shapes import SHAPES
from raftd.objects.state.state import State
from raftd.state_machine.interface import (
    ApplyContext,
    CannotApply,
    CommandRefused,
    Reader,
    StateMachine,
)
from raftd.state_machine.stack import run_deep

_SLOW_SECONDS: Final = 0.1
_RECENT_COMMANDS_MAX: Final = 1000
"""Number of recent commands whose checksums are kept to compare with other members."""


def start_refusal(name: str, why: str) -> CannotApply:
    """Return the error for a program whose classes do not fit the data of an object."""
    return CannotApply(f"this program cannot serve {name}: {why}; nothing was changed")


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


def _continues(reader: Reader, former: Reader | None) -> bool:
    """Return whether ``reader`` has a state that ``former`` has had, as after a plain restart."""
    new, old = getattr(reader, "digests", None), getattr(former, "digests", None)
    return new is not None and old is not None and new.continues(old)


class ObjectMachine(StateMachine):
    """Applies calls, stores their changes, and answers reads.

    Attributes:
        is_initializing: The node is about to store the initial values, or get another member's.
        holds_calls: Returns whether calls that may reach unstored values must wait for an attempt
            to store them.
        initial_command: The command for those values that this node is proposing.
    """

    _raftd_without_data: Final = frozenset({recording.WITHOUT_DATA})
    """Further features of a node that has no data yet."""

    def __init__(self, state: State) -> None:
        self.state = state
        self.name = name_of(state.objects[""])
        self.node_id = 0
        self.is_initializing = False
        self.holds_calls: Callable[[], bool] = lambda: False
        self.initial_command: bytes | None = None
        self._kind = type(state.objects[""])
        self.version: int = self._kind._raftd_version
        self.costs = Costs()
        self._executor = Executor(state, self.costs)
        self._raftd_preloader = Loader(state)
        self._opened_with: Reader | None = None
        # The checksum and the method names of each, by index.
        self._recent_commands: OrderedDict[int, tuple[int, str]] = OrderedDict()
        self._abilities = Abilities(state)
        # The leader asks every second, and a command that is refused stays due.
        self._due = initial.Memo(state, self._find_due, size=1)
        self._last_due: bytes | None = None
        self._queries = Queries(state)

    # --- loading ------------------------------------------------------------------------------

    def open(self, reader: Reader) -> None:
        """Load the state.

        Raises:
            CannotApply: The classes of this program do not fit the data.
        """
        state, executor = self.state, self._executor
        if executor.has_failed_cleanly and reader is self._opened_with:
            executor.has_failed_cleanly = False
            return  # The node reopens a machine that has raised; nothing needs to be loaded.
        if state.initial is None:
            capture(state)
            state.initial_private.clear()
            note_initial_private(state)
            note_initial_caches(state)
            note_aliases(state)
            warn_of_unseen(state)
            for path, instance in state.objects.items():
                for name in state.tables[path].rows:
                    note_replaced(state, join(path, name), attributes_of(instance).get(name))
            recording.note_mangled(state)
            state.declared = set(classes.BY_NAME)
            state.initial = state.tables
        self._recent_commands.clear()
        former, self._opened_with = self._opened_with, reader
        if is_new := reader is not former:  # A repair can put another state at the same revision.
            self._queries = Queries(state)
        if is_new and not _continues(reader, former):
            with state.lock:
                state.history.clear()
        try:
            self._load(reader, is_new)
        except RecursionError:  # Earlier releases had no limit on nesting.
            run_deep(lambda: self._load(reader, is_new))
        forget_unused(state)

    def _load(self, reader: Reader, is_new: bool) -> None:
        state = self.state
        if (record := reader.get(RECORD_KEY)) is None:
            revision, state.string_keys = load_header(reader)
            self._executor = Executor(state, self.costs, None, revision)
            tables = self._raftd_preloader.load(reader)
            schemas = recording.load_schemas(state, tables)
            with using_schemas(schemas):
                if is_new and (why := admission.obstacle(state, schemas, tables, reader)):
                    raise start_refusal(self.name, why)
            if is_new and (why := self._raftd_preloader.failing_hooks(tables, reader)):
                raise start_refusal(self.name, why)
            with state.lock:
                state.removed_caches |= load_removed_caches(reader) - state.initial_caches
                replace(state, tables, schemas, revision)
                empty_caches(state)
        else:
            self._executor = Executor(state, self.costs, record)
            self._publish_record(record, state.history.revision + 1)

    @property
    def cluster_version(self) -> int:
        settings = getattr(self._opened_with, "settings", None)
        return ROWS_VERSION if settings is None else int(settings.cluster_version)

    def _publish_record(self, record: bytes, revision: int) -> None:
        self.state.string_keys = True
        replace(self.state, tables_of(self._kind, record), {}, revision)

    # --- versions of the class ----------------------------------------------------------------

    def features(self) -> frozenset[str]:
        return self._abilities.features()

    def _raftd_fewer_features(self, why: str) -> frozenset[str]:
        """Return the features without schemas; CannotApply if the data relies on them."""
        if self.state.schemas:
            raise start_refusal(self.name, why)
        return self._abilities.features(with_schemas=False)

    def _raftd_check_size(self, entry_bytes: int) -> None:
        """Raise CannotApply if the change of a recorded class does not fit into an entry."""
        if why := recording.outgrown(self.state, entry_bytes):
            raise start_refusal(self.name, why)

    def lacks(self, command: bytes, features: frozenset[str]) -> str:
        return self._abilities.lacks(command, features)

    def cluster_version_needed(self, command: bytes) -> int:
        return self._abilities.cluster_version_needed(command)

    def frees_space(self, command: bytes) -> bool:
        # Removals may be waiting for it.
        is_awaited = command == self._last_due or (
            command == self.initial_command and self.holds_calls()
        )
        return is_awaited or self._abilities.frees_space(command)

    def _raftd_shortfall(self, members: list[frozenset[str]], features: frozenset[str]) -> str:
        return self._abilities.shortfall(members, features)

    def _raftd_lacks_in_every_version(self, command: bytes, features: frozenset[str]) -> str:
        return self._abilities.lacks_in_every_version(command, features)

    def _raftd_unreadable(self, command: bytes) -> str:
        return self._abilities.unreadable(command)

    def _raftd_is_met(self, prerequisite: bytes) -> bool:
        return self._abilities.is_met(prerequisite)

    def _raftd_blocks_caller(self, command: bytes, features: frozenset[str]) -> bool:
        return self._abilities.blocks_caller(command, features)

    def _raftd_has_unstored(self) -> bool:
        return bool(self.state.unstored) and self.state.sends_initial_values

    def _raftd_waits_for_start(self, command: bytes) -> bool:
        """Return whether a call must wait for the initial values, even if nothing is due."""
        return self.holds_calls() and self._abilities.may_use_unstored(command)

    def _raftd_unrecorded(self, command: bytes, members: list[frozenset[str]] | None) -> str:
        """Return what a command needs of the one that is due; empty if it need not wait."""
        may_wait = self.state.schemas or self.state.unstored or SHAPES in self.state.tables
        return self._abilities.unrecorded(command, members) if may_wait else ""

    def _raftd_next_command(
        self, members: Iterable[frozenset[str]], entry_bytes: int = recording.COMMAND_BYTES
    ) -> bytes | None:
        """Return a command that has become due, now that the members have these features."""
        if not features_at(self.cluster_version).records_schemas:
            return None
        self._last_due = self._due(tuple(members), entry_bytes)
        return self._last_due

    def _find_due(self, members: Sequence[frozenset[str]], entry_bytes: int) -> bytes | None:
        command = recording.next_command(self.state, members, entry_bytes)
        return command or initial.next_command(self.state, members, entry_bytes)

    # --- applying -----------------------------------------------------------------------------

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Run a call or a batch; the result includes a checksum of the changes."""
        started = time.perf_counter()
        if self.state.redirected and not all(map(is_redirected, self.state.redirected)):
            self.state.redirected = follow(self.state.schemas)
        self.costs.start()
        cluster_version = context.settings.cluster_version
        outer, applying.features = applying.features, features_at(cluster_version)
        outer_schemas, applying.schemas = applying.schemas, self.state.schemas
        try:
            if cluster_version < ROWS_VERSION:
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
                f"a method of {self._kind.__name__} has raised {type(error).__name__}, which other"
                " members may not have raised; make it raise a subclass of Exception"
            ) from error
        finally:
            applying.features, applying.schemas = outer, outer_schemas
        if applied.groups:
            self._check_applied(applied, context.index, time.perf_counter() - started)
        return applied.result

    def _raftd_digested(self, context: ApplyContext, result: bytes, is_repeated: bool) -> bytes:
        """Return the part of a result that enters the digest."""
        features = features_at(context.settings.cluster_version)
        if is_repeated and features.digests_once:
            return b""
        if not features.portable_digest:
            return result
        return portable(result, names_failures=not features.equates_failures)

    def _raftd_remembered(self, context: ApplyContext, result: bytes) -> bytes:
        """Return the part of a long result to keep with its idempotency key."""
        may_shorten = features_at(context.settings.cluster_version).shortens_failures
        return remembered(result) if may_shorten else result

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
            log.warning(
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
                log.error(
                    "%s differs between node %d and %s after %s (entry %d): the method is not "
                    "deterministic, or this one or an earlier one runs in another version",
                    kind,
                    self.node_id,
                    f"node {node_id}" if node_id else "another node",
                    name,
                    at,
                )
        self._recent_commands[index] = applied.checksum, names
        if len(self._recent_commands) > _RECENT_COMMANDS_MAX:
            self._recent_commands.popitem(last=False)

    # --- reading ------------------------------------------------------------------------------

    def digest(self, reader: Reader) -> bytes:
        return digest_of_store(reader)

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Run a read-only method; for any other request, return the whole state as JSON."""
        if self.is_initializing and self.state.unstored and request.startswith(READ):
            raise CommandRefused("the cluster has not stored the object yet", reason=ASK_AGAIN)
        with using_schemas(self.state.schemas):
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
        try:
            return json.dumps(values).encode()
        except TypeError:
            return encode(values, "", quiet=True)  # With tags for the types that JSON lacks.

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
