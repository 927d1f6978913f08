"""Compares what ``__init__`` makes on each member, and finds the commands that this calls for.

Members announce a checksum of each initial attribute among their features.
"""

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, Generic, TypeVar
from zlib import crc32

from raftd.objects.apply import recording
from raftd.objects.apply.persist import initial_values_command
from raftd.objects.apply.recording import Features
from raftd.objects.apply.succession import keeps_default
from raftd.objects.format.calls import initialize_command, join
from raftd.objects.format.features import SCHEMAS_VERSION, features_at
from raftd.objects.format.tables import DICT, OBJECT, STAMP, is_below, row_at
from raftd.objects.state import shapes
from raftd.objects.state.base import VIEWS
from raftd.objects.state.state import State
from raftd.state_machine.catalog import cached_by_features

T = TypeVar("T")

_PREFIX: Final = "initial "


def feature(state: State) -> str:
    tables, checksums, waiting = state.initial or state.tables, {}, [""]
    while waiting:
        parent = waiting.pop()
        for name, row in tables[parent].rows.items():
            path, checksum, skip = join(parent, name), crc32(row), STAMP.size * (row == DICT)
            for key, item in tables[path].rows.items() if row in VIEWS else ():
                checksum = crc32(b"%a%b" % (key, item[skip:]), checksum)
            checksums[path] = checksum
            if row.startswith(OBJECT):
                waiting.append(path)
    # In the form of a recorded shape, so that a member without the attribute can compare the two.
    checksums |= {part.path: crc32(part.as_utf8().as_row()) for part in shapes.own_parts(state)}
    return _PREFIX + json.dumps(checksums, sort_keys=True, separators=(",", ":"))


@cached_by_features
def announced(member: Features) -> dict[str, int] | None:
    """Return the checksums by path; None if the member's release announces none."""
    for each in member:
        if each.startswith(_PREFIX):
            with suppress(ValueError, TypeError, AttributeError):
                return {k: int(v) for k, v in json.loads(each.removeprefix(_PREFIX)).items()}
    return None


def _inputs(state: State) -> object:
    """Return the changing parts of a state on which the commands for its initial values depend."""
    stored = shapes.recorded(state).copy(), state.unstored.copy(), len(state.tables[""].rows)
    return state.schemas, stored, state.sends_initial_values


class Memo(Generic[T]):
    """Keeps the results of a function that converts initial values, until its `_inputs` change.

    The values may wait for a member throughout an upgrade, and each attempt would cost all items.
    """

    def __init__(self, state: State, function: Callable[..., T], size: int = 128) -> None:
        self._state, self._function = state, lru_cache(size)(function)
        self._inputs: object = None

    def __call__(self, *args: object) -> T:
        if (present := _inputs(self._state)) != self._inputs:
            self._inputs = present
            self.clear()
        return self._function(*args)

    def clear(self) -> None:
        self._function.cache_clear()


def next_command(state: State, members: Sequence[Features], entry_bytes: int) -> bytes | None:
    """Return the command that is due, given the features of all members, this one included."""
    each = [found for found in map(announced, members) if found is not None]
    if not each or len(each) < len(members):
        return None
    if outdated := abandoned(state, members):
        return initialize_command([], utf8=True, outdated=outdated)
    # A value means the same to all members only if their classes do.
    is_alike = all(recording.announced(one) == recording.announced(members[0]) for one in members)
    command = _shapes_command(state, each, entry_bytes, may_replace=is_alike)
    return command or values_command(state, differing(state, each))


def abandoned(state: State, members: Sequence[Features]) -> list[str]:
    """Return the parts of shapes that some members lack, and whose value all others have changed.

    In an object that a method makes, only the former would write the recorded value.
    """
    recorded = shapes.recorded(state)
    partial = _partial(*members) if recorded else {}
    changed = [at for at in partial if at in recorded and crc32(recorded[at]) not in partial[at]]
    if not changed or _keeps_former_default(state, members):
        return []
    around = [path for path in partial if any(is_below(at, path) for at in changed)]
    return sorted(at for at in recorded if any(is_below(at, path) for path in around))


def _keeps_former_default(state: State, members: Sequence[Features]) -> bool:
    """Return whether a default waits for members that lack its field."""
    for name, schema in state.schemas.items():
        having = [each[name] for each in map(recording.announced, members) if name in each]
        for key, part in schema.parts.items():
            found = [each.parts[key].default for each in having if key in each.parts]
            if part.default not in found and keeps_default(key, part, having):
                return True
    return False


@cached_by_features
def _partial(*members: Features) -> dict[str, set[int]]:
    """Return the checksums of the attributes that only some members have."""
    each = [found for found in map(announced, members) if found is not None]
    defaults = {
        (name, key, part.default)
        for member in members
        for name, schema in recording.announced(member).items()
        for key, part in schema.parts.items()
    }
    # While a default differs, a method still makes the value with the recorded one.
    if len(each) < len(members) or len(defaults) > len({one[:2] for one in defaults}):
        return {}
    return {
        path: {member[path] for member in each if path in member}
        for path in set[str]().union(*each)
        if not all(path in member for member in each)
    }


def differing(state: State, each: Sequence[dict[str, int]]) -> list[str]:
    """Return the unstored attributes that all these members have, but not with one value."""
    return [
        path
        for path in sorted(state.unstored if state.sends_initial_values else ())
        if all(path in member for member in each) and len({member[path] for member in each}) > 1
    ]


def values_command(state: State, paths: list[str]) -> bytes | None:
    """Return the command that stores these attributes, and the objects around them."""
    related = [
        at
        for at in state.unstored.copy()
        if state.row(at)  # A name with a dot leads to no row, and would be due for ever.
        if any(is_below(path, at) or is_below(at, path) for path in paths)
    ]
    return initial_values_command(state, features_at(SCHEMAS_VERSION), related)


def _shapes_command(
    state: State, each: list[dict[str, int]], entry_bytes: int, *, may_replace: bool
) -> bytes | None:
    """Forget the parts of shapes that no member has; replace those that all have changed alike."""
    outdated, parts, tables, total = [], [], state.initial or {}, 0
    for path, recorded in sorted(shapes.recorded(state).items()):
        checksums, new = {member[path] for member in each if path in member}, []
        if crc32(recorded) in checksums:
            continue  # Comparing the value would cost all its items.
        if len(checksums) == 1 and may_replace and (row := row_at(tables, path)):
            new = [shapes.initial_value(tables, path, row).as_utf8()]
        # If hooks write another value than was announced, it would be due again at once.
        if checksums != {crc32(part.as_row()) for part in new}:
            continue
        size = len(initialize_command([], utf8=True, shapes=new, outdated=[path]))
        if size > entry_bytes:  # Calls would wait for it for ever.
            effect = "members may differ when a release removes that attribute"
            recording.warn_of_entry(f"the new initial value of {path}", size, effect)
            continue
        if (total := total + size) > entry_bytes:
            break  # The others are due next.
        outdated.append(path)
        parts += new
    return initialize_command([], utf8=True, shapes=parts, outdated=outdated) if outdated else None
