"""Finds the items of sets whose keys are not those of their schema; `recording` moves them."""

from collections.abc import Container, Iterator, Mapping
from typing import Final

from raftd.objects.apply.recording import (
    COMMAND_BYTES,
    UNCHECKED,
    Chain,
    Pair,
    added_at,
    chunks,
    entry_size,
    record_command,
    stored_sets,
    warn_of_entry,
)
from raftd.objects.format.features import using_schemas
from raftd.objects.format.keys import corrected_key
from raftd.objects.format.tables import Table
from raftd.objects.state.shapes import SCHEMAS
from raftd.objects.state.state import State

_STEP_ITEMS: Final = 200
_STEP_BYTES: Final = 32 * 1024
_PASSES: Final = 3
"""A set that a call moves during the correction has a new table, which the next pass finds."""


def key_commands(state: State, entry_bytes: int = COMMAND_BYTES) -> Iterator[bytes | None]:
    """Yield the commands that correct the keys of sets, and None after each short step."""
    if UNCHECKED not in state.tables.get(SCHEMAS, Table()).rows:
        return
    # While entries are refused, as on a full disk, a retry must not cost a scan.
    yield record_command()
    largest, is_complete = 0, True
    seen: set[Table] = set()
    for path in (each for _ in range(_PASSES) for each in _unseen_sets(state, seen)):
        seen.add(table := state.tables.get(path, Table()))
        leaves: dict[str, bool] = {}
        for keys in _steps(table):
            if state.tables.get(path) is not table:
                break
            fitting: list[Pair] = []
            with using_schemas(state.schemas):
                for key in keys:
                    try:
                        chain = _chain(table.rows, key, leaves)
                    except Exception:  # It is left to another member, or to a later start.
                        chain, is_complete = None, False
                    if chain:
                        largest = max(largest, size := entry_size((path, chain)))
                        if size <= entry_bytes:
                            fitting.append((path, chain))
                            leaves.update(dict.fromkeys(chain[0][:-1], True))
            yield from (record_command(keys=chunk) for chunk in chunks(fitting, entry_bytes))
            yield None
    if largest > entry_bytes:
        warn_of_entry("an outdated key of a set", largest, "lookups miss its item")
    elif is_complete and not _unseen_sets(state, seen):
        yield record_command(checked=True)


def _steps(table: Table) -> Iterator[list[str]]:
    """Yield the present keys in groups whose items are few and small enough for one step."""
    keys, size = list[str](), 0
    for key in list(table.rows):
        if len(keys) >= _STEP_ITEMS or size >= _STEP_BYTES:
            yield keys
            keys, size = [], 0
        keys.append(key)
        size += len(table.rows.get(key, b""))
    yield keys


def _unseen_sets(state: State, seen: Container[Table]) -> list[str]:
    tables = {path: state.tables[path] for path in stored_sets(state)}
    return [path for path, table in tables.items() if table.rows and table not in seen]


def _chain(rows: Mapping[str, bytes], key: str, leaves: dict[str, bool]) -> Chain | None:
    """Return the moves of an item and of those in its way; None if it stays.

    Args:
        leaves: For the outdated keys found so far, whether a command moves their item. Following
            them again would cost the square of a chain's length.
    """
    revisions: dict[str, int] = {}
    while key in rows and key not in leaves and (right := corrected_key(key, rows[key])) != key:
        if right is None:
            return None
        leaves[key] = False
        revisions[key], key = added_at(rows[key]), right
    can_move = revisions and (key in revisions or leaves.get(key, True))
    return ([*revisions, key], [*revisions.values()]) if can_move else None
