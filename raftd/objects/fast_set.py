"""`ReplicatedDict.set` without a transaction: the most frequent call, and one that cannot fail.

It writes the same records, checksum and history as the general path, at a third of the cost.
"""

from typing import Final

from raftd.objects import persist
from raftd.objects.base import BUILT_IN
from raftd.objects.calls import Command
from raftd.objects.codec import encode
from raftd.objects.state import State
from raftd.objects.tables import DICT, OBJECT, STAMP
from raftd.state_machine.interface import ApplyContext

_DICT_MARKER: Final = OBJECT + b"ReplicatedDict"
_STAMP_BYTES: Final = STAMP.size


def apply_set(context: ApplyContext, state: State, call: Command) -> int | None:
    """Apply a plain ``set`` of a stored dict and return its checksum; None for any other call."""
    owner, _, name = call.name.rpartition(".")
    if name != "set" or call.extended or call.kwargs or len(call.args) != 2:
        return None
    key, value = call.args
    path = f"{owner}.items" if owner else "items"
    if (
        type(key) is not str
        or type(state.objects.get(owner)) is not BUILT_IN[_DICT_MARKER]
        or state.tables[owner].rows.get("items") != DICT
        or path in state.unstored
    ):
        return None
    table, index, encoded = state.tables[path], context.index, encode(value, path)
    before = table.rows.get(key)
    row = (STAMP.pack(index, 1) if before is None else before[:_STAMP_BYTES]) + encoded
    if row == before:
        return 0
    checksum = persist.store_row(context, path, key, row)
    persist.store_header(context, state, index)
    with state.lock:
        table.rows[key] = row
        table.snapshot = None
        state.history.add(index, (("set", path, key, encoded),))
    state.wake()
    return checksum
