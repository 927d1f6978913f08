"""Applies the commands of an object from cluster version 2 on: calls, batches, initial values.

Each call that changes the object gets a revision: the index of its entry, or one more than the
previous revision if that is greater, as it is for the later calls of a batch.
"""

import math
import mmap
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, TypeVar

from raftd.objects.apply.admission import require_parts
from raftd.objects.apply.costs import Costs
from raftd.objects.apply.fast_set import apply_sets, table_of_sets
from raftd.objects.apply.persist import (
    checksum_of_items,
    initialize,
    record_shapes,
    store_added,
    store_attribute,
    store_changes,
    store_drafts,
    store_header,
    store_removed_cache,
)
from raftd.objects.apply.recording import RECORD, load_schemas, record
from raftd.objects.apply.samples import store_samples_of_arguments
from raftd.objects.apply.trials import try_values
from raftd.objects.apply.version1 import RECORD_KEY
from raftd.objects.format.batch import BATCH, RESULTS_BYTES_MAX, Group, batch_result, groups_in
from raftd.objects.format.calls import (
    INITIALIZE,
    NO_RESULT,
    NOT_A_CALL,
    Command,
    failure,
    is_failure,
    parse_command,
    shortened,
    success,
    with_checksum,
)
from raftd.objects.format.codec import Unreadable
from raftd.objects.format.encoded import without_defaults
from raftd.objects.format.features import applying, using, using_schemas
from raftd.objects.state.publish import commit, show
from raftd.objects.state.runner import run_call, run_once
from raftd.objects.state.shapes import SHAPES, is_record
from raftd.objects.state.state import State
from raftd.objects.state.transaction import Drafts, ObjectTransaction
from raftd.state_machine.interface import ApplyContext, CannotApply, CommandRefused
from raftd.state_machine.stack import run_deep
from raftd.state_machine.write_buffer import WriteBuffer

T = TypeVar("T")

_FAILURE_BYTES_LEAST: Final = 512
"""What an exception counts for in the result of a batch. Where a batch ends must not depend on
the wording of a version of Python or of the program."""

_SPARE_MEMORY_BYTES: Final = 1024**3
"""A member that has this much left does not blame itself for a MemoryError in a method."""


class _Attempt(NamedTuple):
    """A call that has run, and is not committed yet."""

    result: bytes  # Empty if it has returned None.
    transaction: ObjectTransaction | None  # None if it has raised.


class AppliedCommand(NamedTuple):
    """A command that was applied."""

    result: bytes
    checksum: int  # A CRC of its changes.
    groups: list[Group]  # Its calls.
    seen: list[int]  # See `Command`.


class Executor:
    """Applies commands to a loaded state.

    Attributes:
        record: The whole state in the format of cluster version 1, until a command converts it.
        has_failed_cleanly: The last command has raised before it changed anything in memory.
    """

    def __init__(
        self, state: State, costs: Costs, record: bytes | None = None, revision: int = 0
    ) -> None:
        self.record = record
        self.has_failed_cleanly = False
        self._has_changed = False  # The current command has begun to change the state in memory.
        self._state = state
        self._costs = costs
        self._revision = revision  # As stored, so it is the same on every member.
        self._checksum = 0  # A CRC of the changes of the current command.

    def apply(self, context: ApplyContext, data: bytes) -> AppliedCommand:
        """Apply a command. Its result includes a checksum of the changes.

        So members whose states differ have different log digests, which they compare.
        """
        self.has_failed_cleanly = self._has_changed = False
        self._checksum = 0
        try:
            return self._apply(context, data)
        except Exception:
            self.has_failed_cleanly = not self._has_changed
            raise

    def _apply(self, context: ApplyContext, data: bytes) -> AppliedCommand:
        try:
            command = parse_command(data)
            groups = groups_in(command)
            if applying.features.records_schemas:
                try_values(command)
        except ValueError as error:
            if isinstance(error, Unreadable) and applying.features.records_schemas:
                # The node that proposed it could read it.
                raise CannotApply(
                    f"an argument or initial value needs {error}, which this program lacks"
                ) from None
            text = NOT_A_CALL if isinstance(error, Unreadable) else str(error)
            raise CommandRefused(text, reason="malformed") from None
        if command.needs:
            require_parts(command.needs)
            if applying.features.records_schemas:
                store_samples_of_arguments(context, data, command.needs)
        before = self._revision
        if command.name == BATCH:
            results = self._run_batch(context, command, groups, data)
            result = batch_result(results, self._checksum)
        elif command.name == INITIALIZE:
            self._initialize(context, command)
            result = with_checksum(NO_RESULT, self._checksum)
        elif command.name == RECORD and applying.features.records_schemas:
            self._record(context, command)
            result = with_checksum(NO_RESULT, self._checksum)
        elif self._try_sets(context, groups[0]):
            result = with_checksum(NO_RESULT, self._checksum)
        else:
            attempt = self._attempt(context, command, partial(parse_command, data))
            self._commit(context, attempt)
            result = with_checksum(attempt.result or NO_RESULT, self._checksum)
            self._costs.ran(command.name)
        if self._revision != before:
            store_header(context, self._state, self._revision)
        return AppliedCommand(result, self._checksum, groups, command.seen)

    def _run_batch(
        self, context: ApplyContext, batch: Command, groups: list[Group], data: bytes
    ) -> list[bytes]:
        """Return the results of the calls that have run."""
        results: list[bytes] = []
        free_bytes = RESULTS_BYTES_MAX
        is_portable = applying.features.portable_digest
        for number, group in enumerate(groups):
            count = len(group.arguments)
            if count < free_bytes and self._try_sets(context, group):
                results += [b""] * count
                free_bytes -= count
                continue
            for position, args in enumerate(group.arguments):
                again = partial(_call_in_batch, data, number, position)
                attempt = self._attempt_in_batch(context, group.call(args, batch), again)
                size = len(attempt.result) if attempt else 0
                if attempt and is_portable and is_failure(attempt.result):
                    if size > _FAILURE_BYTES_LEAST and applying.features.shortens_failures:
                        size = len(shortened(attempt.result))
                    size = max(size, _FAILURE_BYTES_LEAST)
                fits = size < (free_bytes if results else math.inf)
                if attempt and fits:
                    self._commit(context, attempt)
                    results.append(attempt.result)
                    free_bytes -= size + 1
                if not (attempt and fits) or free_bytes <= 0:
                    self._costs.ran(group.name, position + 1)
                    return results
            self._costs.ran(group.name, count)
        return results

    def _attempt_in_batch(
        self, context: ApplyContext, call: Command, again: Callable[[], Command]
    ) -> _Attempt | None:
        """Run a call, with the stack of a single command; None if that is not enough."""
        try:
            return self._attempt(context, call, again, in_batch=True)
        except RecursionError:
            pass
        try:
            return _deeply(lambda: self._attempt(context, again(), again, in_batch=True))
        except RecursionError:
            return None  # It is refused when its caller sends it alone.

    def _try_sets(self, context: ApplyContext, group: Group) -> bool:
        """Apply the calls if they are plain sets of a dict; return whether they are."""
        if self.record is not None or not (path := table_of_sets(self._state, group)):
            return False
        first = max(context.index, self._revision + 1)
        self._has_changed = True
        applied = apply_sets(context, self._state, path, group.arguments, first, self._checksum)
        if applied is None:
            return False
        count, self._checksum = applied
        if count:
            self._revision = first + count - 1
        self._costs.ran(group.name, len(group.arguments))
        return True

    def _attempt(
        self,
        context: ApplyContext,
        call: Command,
        again: Callable[[], Command],
        *,
        in_batch: bool = False,
    ) -> _Attempt:
        """Run a method.

        Args:
            again: Parses the call again, because an attempt may change its arguments.
        """
        revision = max(context.index, self._revision + 1)
        try:
            if applying.features.reads_lazily:
                value, transaction = run_call(self._state, revision, call, again)
            else:  # No more frames than in 0.3.0, so the stack ends at the same depth.
                transaction = ObjectTransaction(self._state, revision)
                value = run_once(transaction, call)
        except RecursionError, ImportError, CannotApply:
            raise
        except BaseException as error:
            is_ordinary = isinstance(error, Exception) and not isinstance(error, MemoryError)
            if not is_ordinary and not self._is_due_to_call(error, revision, again):
                raise
            return _Attempt(failure(error, self._state.schemas_id), None)
        if value == b"null":
            return _Attempt(b"", transaction)
        # Versions of a class differ in these, and must end a batch at the same call. Its callers
        # run in the process of a member, and fill in that member's defaults.
        value = without_defaults(value) if in_batch else value
        return _Attempt(success(value, self._state.schemas_id), transaction)

    def _is_due_to_call(
        self, error: BaseException, revision: int, again: Callable[[], Command]
    ) -> bool:
        """Return whether every member gets this MemoryError, SystemExit or the like.

        The alternatives are a host without memory, and a signal, which reaches no other thread.
        """

        def recurs() -> bool:
            try:
                run_call(self._state, revision, again(), again)
            except BaseException as second:
                return type(second) is type(error)
            return False

        if isinstance(error, MemoryError):
            try:
                mmap.mmap(-1, _SPARE_MEMORY_BYTES, flags=mmap.MAP_PRIVATE).close()
            except OSError:
                return False
        return _deeply(recurs)

    def _commit(self, context: ApplyContext, attempt: _Attempt) -> None:
        if (transaction := attempt.transaction) is None:
            return
        self._has_changed = True
        self._convert(context)
        if drafts := transaction.changed_drafts():
            self._checksum = store_changes(context, self._state, drafts, self._checksum)
            self._revision = transaction.revision
            if transaction.stores_lent:  # The next start may begin with another value.
                _save_now(context)
        for key in transaction.removed_caches:
            store_removed_cache(context, key)
        if drafts or transaction.stale or (transaction.used and self._state.has_traces):
            commit(transaction, drafts)

    def _initialize(self, context: ApplyContext, command: Command) -> None:
        transaction = ObjectTransaction(self._state, context.index)
        try:
            initialize(transaction, command.args)
            if applying.features.records_schemas:
                for path in command.kwargs.get("outdated", ()):
                    transaction.draft(SHAPES).delete(path)
            if applying.features.records_shapes:
                record_shapes(transaction, command.kwargs.get("shapes", ()))
        except ValueError, TypeError, AttributeError, LookupError:
            raise CommandRefused("the initial values are malformed", reason="malformed") from None
        self._has_changed = True
        self._convert(context)
        if self._state.tables[""].rows.keys() - self._state.unstored:
            store_added(context, transaction)
        drafts = transaction.changed_drafts()
        store_drafts(context, self._state, drafts)
        if applying.features.records_schemas:
            self._checksum = checksum_of_items(transaction, drafts)
        commit(transaction, drafts, announce=False)
        _save_records(context, drafts)

    def _record(self, context: ApplyContext, command: Command) -> None:
        state = self._state
        transaction = ObjectTransaction(state, max(context.index, self._revision + 1))
        try:
            record(transaction, command)
        except ValueError, TypeError:
            raise CommandRefused("the schemas are malformed", reason="malformed") from None
        self._has_changed = True
        self._convert(context)
        drafts = transaction.changed_drafts()
        self._checksum = store_changes(context, state, drafts, self._checksum)
        moves_items = any(not is_record(path) for path, _ in drafts)
        if moves_items:
            self._revision = transaction.revision
        commit(transaction, drafts, announce=moves_items)
        _save_records(context, drafts)
        if drafts and (schemas := load_schemas(state, state.tables)) != state.schemas:
            show(state, schemas)

    def _convert(self, context: ApplyContext) -> None:
        """Replace the record of cluster version 1 by rows."""
        if self.record is None:
            return
        state = self._state
        for name in state.tables[""].rows.keys() - state.unstored:
            store_attribute(context, state, "", name)
        context.delete(RECORD_KEY)
        self.record, self._revision = None, context.index


def _save_records(context: ApplyContext, drafts: Drafts) -> None:
    """Have new schemas and shapes saved now: a starting member is checked against saved ones."""
    if any(is_record(path) for path, _ in drafts):
        _save_now(context)


def _save_now(context: ApplyContext) -> None:
    if isinstance(context, WriteBuffer):
        context.wants_save = True


def _call_in_batch(data: bytes, number: int, position: int) -> Command:
    batch = parse_command(data)
    group = groups_in(batch)[number]
    return group.call(group.arguments[position], batch)


def _deeply(function: Callable[[], T]) -> T:
    """Call a function with a deep stack, and with the features of this thread."""
    features, schemas = applying.features, applying.schemas

    def run() -> T:
        with using(features), using_schemas(schemas):
            return function()

    return run_deep(run, counted=features.counts_frames)
