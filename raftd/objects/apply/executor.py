"""Applies the commands of an object at cluster version 2: single calls, batches, initial values.

Each call that changes the object gets a revision: the index of its entry, or one more than the
previous revision if that is greater, as it is for the later calls of a batch.
"""

import math
from typing import NamedTuple

from raftd.objects.apply.costs import Costs
from raftd.objects.apply.fast_set import apply_sets, table_of_sets
from raftd.objects.apply.persist import (
    initialize,
    store_added,
    store_attribute,
    store_changes,
    store_drafts,
    store_header,
)
from raftd.objects.apply.version1 import RECORD_KEY
from raftd.objects.format.batch import BATCH, RESULTS_BYTES_MAX, Group, batch_result, groups_in
from raftd.objects.format.calls import (
    INITIALIZE,
    NO_RESULT,
    Command,
    failure,
    parse_command,
    success,
    with_checksum,
)
from raftd.objects.state.publish import commit
from raftd.objects.state.runner import LOCAL_FAULTS, run_call
from raftd.objects.state.state import State
from raftd.objects.state.transaction import ObjectTransaction
from raftd.state_machine.interface import ApplyContext, CommandRefused
from raftd.state_machine.stack import run_deep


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
        rolled_back: The last command has raised RecursionError inside its method, so the state in
            memory is as before.
    """

    def __init__(
        self, state: State, costs: Costs, record: bytes | None = None, revision: int = 0
    ) -> None:
        self.record = record
        self.rolled_back = False
        self._state = state
        self._costs = costs
        self._revision = revision  # As stored, so it is the same on every member.
        self._checksum = 0  # A CRC of the changes of the current command.

    def apply(self, context: ApplyContext, data: bytes) -> AppliedCommand:
        """Apply a command. Its result includes a checksum of the changes.

        So members whose states differ have different log digests, which they compare.
        """
        self.rolled_back, self._checksum = False, 0
        try:
            command = parse_command(data)
            groups = groups_in(command)
        except ValueError as error:
            raise CommandRefused(str(error), reason="malformed") from None
        before = self._revision
        if command.name == BATCH:
            results = self._run_batch(context, command, groups, data)
            result = batch_result(results, self._checksum)
        elif command.name == INITIALIZE:
            self._initialize(context, command)
            result = NO_RESULT
        elif self._try_sets(context, groups[0]):
            result = with_checksum(NO_RESULT, self._checksum)
        else:
            result = self._run(context, command, math.inf) or NO_RESULT
            result = with_checksum(result, self._checksum)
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
        for number, group in enumerate(groups):
            count = len(group.arguments)
            if count < free_bytes and self._try_sets(context, group):
                results += [b""] * count
                free_bytes -= count
                continue
            for position, args in enumerate(group.arguments):
                limit = free_bytes if results else math.inf
                try:
                    result = self._run(context, group.call(args, batch), limit)
                except RecursionError:
                    if not self.rolled_back:
                        raise
                    # Parsed again, because the first attempt may have changed the arguments.
                    again = groups_in(parse_command(data))[number]
                    call = again.call(again.arguments[position], batch)
                    result = self._run_deep(context, call, limit)
                if result is not None:
                    results.append(result)
                    free_bytes -= len(result) + 1
                if result is None or free_bytes <= 0:
                    self._costs.ran(group.name, position + 1)
                    return results
            self._costs.ran(group.name, count)
        return results

    def _run_deep(self, context: ApplyContext, call: Command, limit: float) -> bytes | None:
        """Run a call with the stack that a single command gets at its second attempt."""
        self.rolled_back = False
        try:
            return run_deep(lambda: self._run(context, call, limit))
        except RecursionError:
            if not self.rolled_back:
                raise
            self.rolled_back = False
            return None  # It is refused when its caller sends it alone.

    def _try_sets(self, context: ApplyContext, group: Group) -> bool:
        """Apply the calls if they are plain sets of a dict; return whether they are."""
        if self.record is not None or not (path := table_of_sets(self._state, group)):
            return False
        first = max(context.index, self._revision + 1)
        count, self._checksum = apply_sets(
            context, self._state, path, group.arguments, first, self._checksum
        )
        if count:
            self._revision = first + count - 1
        self._costs.ran(group.name, len(group.arguments))
        return True

    def _run(self, context: ApplyContext, call: Command, limit: float) -> bytes | None:
        """Run and commit a call; return its result, which is empty if it has returned None.

        If the result has ``limit`` bytes or more, roll the call back and return None.
        """
        transaction = ObjectTransaction(self._state, max(context.index, self._revision + 1))
        try:
            result, returned = _attempt(transaction, call)
        except RecursionError:
            self.rolled_back = True
            raise
        if len(result) >= limit:
            return None
        if returned:
            self._convert(context)
            if drafts := transaction.changed_drafts():
                self._checksum = store_changes(context, self._state, drafts, self._checksum)
                self._revision = transaction.revision
                commit(transaction, drafts)
        return result

    def _initialize(self, context: ApplyContext, command: Command) -> None:
        transaction = ObjectTransaction(self._state, context.index)
        try:
            initialize(transaction, command.args)
        except (ValueError, TypeError, AttributeError, LookupError):
            raise CommandRefused("the initial values are malformed", reason="malformed") from None
        self._convert(context)
        if self._state.tables[""].rows.keys() - self._state.unstored:
            store_added(context, transaction)
        drafts = transaction.changed_drafts()
        store_drafts(context, self._state, drafts)
        commit(transaction, drafts, announce=False)

    def _convert(self, context: ApplyContext) -> None:
        """Replace the record of cluster version 1 by rows."""
        if self.record is None:
            return
        state = self._state
        for name in state.tables[""].rows.keys() - state.unstored:
            store_attribute(context, state, "", name)
        context.delete(RECORD_KEY)
        self.record, self._revision = None, context.index


def _attempt(transaction: ObjectTransaction, call: Command) -> tuple[bytes, bool]:
    """Run a method; return its result, and whether it has returned rather than raised."""
    try:
        value = run_call(transaction, call)
    except LOCAL_FAULTS:
        raise
    except Exception as error:
        return failure(error), False
    return b"" if value == b"null" else success(value), True
