"""`ReplicatedDict.set` without a transaction: the most frequent call.

It writes the same records, checksum and history as the general path, at a tenth of the cost.
"""

from typing import Any, Final

from raftd.objects.apply.persist import store_rows
from raftd.objects.format.batch import Group
from raftd.objects.format.calls import join
from raftd.objects.format.codec import encode
from raftd.objects.format.features import applying
from raftd.objects.format.rows import encode_row
from raftd.objects.format.tables import DICT, OBJECT, STAMP
from raftd.objects.state.base import BUILT_IN
from raftd.objects.state.history import Commit
from raftd.objects.state.state import State
from raftd.state_machine.interface import ApplyContext

_DICT_MARKER: Final = OBJECT + b"ReplicatedDict"
_STAMP_BYTES: Final = STAMP.size


def table_of_sets(state: State, group: Group) -> str:
    """Return the path of the table if all calls are plain sets of a stored dict; else ``""``."""
    owner, _, name = group.name.rpartition(".")
    if name != "set" or group.version > 1 or group.kwargs:
        return ""
    path = join(owner, "items")
    is_plain = (
        type(state.objects.get(owner)) is BUILT_IN[_DICT_MARKER]
        and state.tables[owner].rows.get("items") == DICT
        and path not in state.unstored
        and all(len(args) == 2 and type(args[0]) is str for args in group.arguments)
    )
    return path if is_plain else ""


def apply_sets(
    context: ApplyContext, state: State, path: str, pairs: list[Any], revision: int, checksum: int
) -> tuple[int, int] | None:
    """Set keys to values; return how many calls have changed something, and the new checksum.

    Args:
        revision: For the first call that changes something.

    Returns:
        None, and changes nothing, if a value cannot be stored: its call needs a result of its own.
    """
    table, string_keys = state.tables[path], state.string_keys
    rows, changed = table.rows, list[tuple[str, bytes]]()
    written: dict[str, bytes] = {}
    commits: list[Commit] = []
    offset = applying.features.revision_offset
    for key, value in pairs:
        before = written.get(key) or rows.get(key)
        if type(value) is str or type(value) is int:
            encoded = encode(value, path)
        else:
            try:
                encoded = encode_row(value, path, before and before[_STAMP_BYTES:], string_keys)
            except Exception:
                if not applying.features.fixed_limits:
                    raise  # Release 0.2.0 refuses the entry.
                return None
        stamp = STAMP.pack(offset + revision, 1) if before is None else before[:_STAMP_BYTES]
        row = stamp + encoded
        if row != before:
            written[key] = row
            changed.append((key, row))
            commits.append((revision, len(key) + len(encoded), ("set", path, key, encoded)))
            revision += 1
    if not changed:
        return 0, checksum
    with state.lock:
        table.before_change()
        table.rows.update(written)
        state.history.extend(commits)
    state.wake()
    return len(changed), store_rows(context, path, changed, checksum)
