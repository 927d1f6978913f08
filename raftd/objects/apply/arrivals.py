"""Notes in a schema that each starting member must still check a class or a part of it.

The first member that has a new or returning one may have checked it against older data. If its
record ended those checks, the other members would accept a release that stops them all. The notes
depend on no stored value, since the data of the proposing member may already be wrong.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from raftd.objects.format import schemas
from raftd.objects.format.schemas import Schema

_Schemas = Mapping[str, Schema]


class Arrivals:
    """Gives the next schemas, for the recorded ones and those of each member."""

    def __init__(self, recorded: _Schemas, members: Sequence[_Schemas]) -> None:
        self._recorded, self._members = recorded, members
        in_use = {
            name
            for name, schema in recorded.items()
            if not schema.is_retired and schema.family != schemas.OBJECT
            if any(name in own for own in members)
        }
        self._lacking_none = [own for own in members if in_use <= own.keys()]

    def successor(self, name: str, having: Sequence[Schema]) -> Schema | None:
        """Return the result of `schemas.successor` with its notes, which may be the only change."""
        before = self._recorded.get(name)
        if before is not None and self._stays_retired(name, before, having):
            return None
        moved = schemas.successor(name, before, having)
        if (after := moved or before) is None or after.family == schemas.OBJECT:
            return moved
        is_replacement = self._is_replacement(name, before, after)
        returned = frozenset() if before is None else self._returned(name, before, after)
        if (is_replacement, returned) == (after.is_replacement, after.returned):
            return moved
        if moved is None and any(schemas.conflict(name, after, own) for own in having):
            return None
        number = after.number + (moved is None)
        return replace(
            after, number=number, is_replacement=is_replacement, returned=returned, cache={}
        )

    def _stays_retired(self, name: str, before: Schema, having: Sequence[Schema]) -> bool:
        """A class that returns with other parts may be another class of the same name."""
        return (
            before.is_retired
            and {key for own in having for key in own.parts} != before.parts.keys()
            and not self._is_common(name)
        )

    def _is_common(self, name: str) -> bool:
        return all(name in own for own in self._members)

    def _is_replacement(self, name: str, before: Schema | None, after: Schema) -> bool:
        is_open = before is None or before.is_retired or before.is_replacement
        is_settled = self._is_common(name) or any(name in own for own in self._lacking_none)
        return is_open and not after.is_retired and not is_settled

    def _returned(self, name: str, before: Schema, after: Schema) -> frozenset[str]:
        if before.is_retired and before.family != schemas.HOOKS:
            return frozenset()  # The parts of a class that returns as a whole are not tried.
        return frozenset(
            key
            for key in before.unchecked
            if not after.parts[key].is_retired
            if not all(name in own and key in own[name].parts for own in self._members)
        )
