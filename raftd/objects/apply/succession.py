"""Derives the next schema of a class from the recorded one and those of the members.

The first member that has a new or returning class or part may have checked it against older data.
If its record ended those checks, the other members would accept a release that stops them all. So
the schema notes what each starting member must still check. The notes depend on no stored value,
since the data of the proposing member may already be wrong.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Final

from raftd.objects.format.schemas import FLAG, HOOKS, OBJECT, OPEN_MODEL, Part, Schema, conflict

_Schemas = Mapping[str, Schema]

_DEFAULT: Final = (
    "default",
    "unvalidated",
    "is_required",
    "is_indirect",
    "is_unstorable",
    "is_fixed",
    "is_class_value",
    "must_be_passed",
)
_default_in: Final = attrgetter(*_DEFAULT)


class Succession:
    """Gives the next schemas, for the recorded ones and those of each member."""

    def __init__(self, recorded: _Schemas, members: Sequence[_Schemas]) -> None:
        self._recorded, self._members = recorded, members
        in_use = {
            name
            for name, schema in recorded.items()
            if schema.family != OBJECT
            if any(name in own for own in members)
        }
        self._lacking_none = [own for own in members if in_use <= own.keys()]

    def successor(self, name: str, having: Sequence[Schema]) -> Schema | None:
        """Return the next schema of a class, given its `candidates`; None if there is none."""
        having = [each for at, each in enumerate(having) if each not in having[:at]]
        before = self._recorded.get(name)
        if before is None:
            # Stored values may have any part that some member has.
            parts = {key: part for own in having for key, part in own.parts.items()}
            after = replace(having[0], parts=parts, number=0)
        elif self._stays_retired(name, before, having):
            after = replace(before, is_returning=bool(having))
        else:
            parts = _next_parts(before, having)
            after = replace(before, parts=parts, is_retired=not having, is_returning=False)
        if after.family != OBJECT:
            returned = frozenset() if before is None else self._returned(name, before, after)
            is_replacement = self._is_replacement(name, before, after)
            after = replace(after, is_replacement=is_replacement, returned=returned)
        if after == before or any(conflict(name, after, own) for own in having):
            return None
        return replace(after, number=after.number + 1, cache={})

    def _stays_retired(self, name: str, before: Schema, having: Sequence[Schema]) -> bool:
        """Return whether a returning class waits for all members, so that each still checks it.

        With other parts it may be another class of the same name. An open model may hide extras.
        """
        if not before.is_retired or self._is_common(name):
            return False
        parts = {key for own in having for key in own.parts}
        return parts != before.parts.keys() or before.family == OPEN_MODEL

    def _is_common(self, name: str) -> bool:
        return all(name in own for own in self._members)

    def _is_replacement(self, name: str, before: Schema | None, after: Schema) -> bool:
        is_open = before is None or before.is_retired or before.is_replacement
        is_settled = self._is_common(name) or any(name in own for own in self._lacking_none)
        return is_open and not after.is_retired and not is_settled

    def _returned(self, name: str, before: Schema, after: Schema) -> frozenset[str]:
        if before.is_retired and before.family not in (HOOKS, FLAG):
            return frozenset()  # Other classes that return unchanged are not tried on values.
        return frozenset(
            key
            for key in before.unchecked
            if not after.parts[key].is_retired
            if not all(name in own and key in own[name].parts for own in self._members)
        )


def _next_parts(recorded: Schema, members: Sequence[Schema]) -> dict[str, Part]:
    if members and all(each.parts == recorded.parts for each in members):
        return recorded.parts
    parts = {key: _moved(key, part, members) for key, part in recorded.parts.items()}
    for key, part in members[0].parts.items() if members else ():
        if key not in parts and all(key in member.parts for member in members):
            parts[key] = part._replace(is_added=True, is_implied=True, written=None)
    return parts


def follows(schema: Schema, recorded: Schema | None) -> bool:
    """Return whether a schema may be recorded next: it must leave stored values their meaning."""
    if recorded is None:
        return schema.number == 1
    kept = [(key, part.first) for key, part in schema.parts.items() if key in recorded.parts]
    return (schema.family, schema.number - 1) == (recorded.family, recorded.number) and kept == [
        (key, part.first) for key, part in recorded.parts.items()
    ]


def keeps_default(key: str, part: Part, members: Sequence[Schema]) -> bool:
    """Return whether a recorded default must stay, because only some members have its field.

    The others use it too, also to look up the items of a set.
    """
    return bool(part.default) and 0 < sum(key in each.parts for each in members) < len(members)


def _moved(key: str, part: Part, members: Sequence[Schema]) -> Part:
    found = [member.parts[key] for member in members if key in member.parts]
    if found and found.count(part) == len(found):
        return part
    if len({_default_in(each) for each in found}) == 1 and not keeps_default(key, part, members):
        part = part._replace(**dict(zip(_DEFAULT, _default_in(found[0]), strict=True)))
    # With a hash, stored keys rely on it.
    if len({each.is_compared for each in found}) == 1 and not members[0].hashing:
        part = part._replace(is_compared=found[0].is_compared)
    if len({each.first for each in found}) == 1 and members[0].family == FLAG:
        part = part._replace(renumbered=None if found[0].first == part.first else found[0].first)
    aliases = tuple(sorted({alias for each in found for alias in each.aliases}))
    return part._replace(is_retired=not found, aliases=aliases)
