"""The items that a callback reads from a collection of the program during a call.

They have the changes of the call, but are copies, as they are everywhere outside a method: a
listener may edit one before it passes it on. A closure may have meant to store its change, so that
logs a warning.
"""

from functools import lru_cache, partial
from typing import Any

from raftd.objects.format import log
from raftd.objects.format.codec import is_scalar
from raftd.objects.state.base import Stateful, dict_of
from raftd.objects.state.containers import copy_containers
from raftd.objects.state.equality import are_equal
from raftd.objects.state.views import RowView, freeze
from raftd.objects.state.visits import Saved


class ItemCopies:
    """The copies of one call."""

    def __init__(self) -> None:
        # The name of the collection, a copy, and its contents when it was lent.
        self._lent: list[tuple[str, Any, Saved]] = []
        self._wholes: dict[str, tuple[Any, Any]] = {}  # The changes so far, and all items then.

    def reader(self, working_copy: Stateful) -> Stateful:
        """Return a collection on which the built-in read-only methods return copies."""
        made = object.__new__(type(working_copy))
        for name, value in dict_of(working_copy).items():
            dict_of(made)[name] = value.lending(self) if isinstance(value, RowView) else value
        return made

    def whole(self, view: RowView) -> Any:
        """Return all items; ``d.items[key]`` in a loop must not copy them each time."""
        changes = view.draft.cleared, view.draft.writes, view._mutable
        known = self._wholes.get(view._where)
        if known is None or not are_equal(known[0], changes):
            items = freeze(view.copy(), partial(self._wholes.pop, view._where, None))
            known = self._wholes[view._where] = copy_containers(changes, declared=True), items
        return known[1]

    def of_value(self, where: str, value: Any) -> Any:
        """Return a copy of an item that the method holds, and may go on changing."""
        return self.lend(where, copy_containers(value, declared=True))

    def lend(self, where: str, value: Any) -> Any:
        """Return a value that nothing else holds, and watch it for changes."""
        if not is_scalar(value):
            self._lent.append((where, value, Saved(value)))
        return value

    def warn_of_changes(self) -> None:
        lent, self._lent = self._lent, []
        for where, value, before in lent:
            if not before.matches(value):
                _warn_of_change(where)


@lru_cache(1024)
def _warn_of_change(where: str) -> None:
    log.warning(
        "a callback of a replicated method has changed its copy of an item of %s, which is not the"
        " stored one; to store such changes, pass the item to the callback as an argument",
        where.removesuffix(".items"),
    )
