"""Lets a method copy an unstored attribute while reads and setters go on; neither side waits.

Copying runs code of the program, such as ``__getstate__``, which may need a lock that the other
side holds. The method registers a claim, and then looks for the former value. A read or a setter
records the former value, and then looks for claims, before it can change anything. So at least one
of them finds the other.
"""

from collections.abc import Callable, Container
from typing import Any

from raftd.objects.state.state import Attribute, State
from raftd.objects.state.visits import Saved

Lookup = Callable[[], tuple[Any, ...]]
"""Returns the value, or none, that the program's object has."""


class Claim:
    """An attribute that a method is copying.

    Attributes:
        saved: Gets the value, or none, from the first read or setter that uses it meanwhile.
    """

    __slots__ = ("_own", "_state", "key", "saved")

    def __init__(self, state: State, key: Attribute, own: Lookup) -> None:
        self._state, self.key, self._own = state, key, own
        self.saved: list[tuple[Any, ...]] = []

    def find(self) -> tuple[Any, ...]:
        """Return the value for calls, or none; it is valid as long as `saved` is empty."""
        watches = list(self._state.watches)  # First: one that ends moves its copy to `untraced`.
        found = untraced_or(self._state, self.key, self._own)
        for watch in watches if found else ():
            found = (watch.former(self.key, found[0]),)
        return found


def untraced_or(state: State, key: Attribute, own: Lookup) -> tuple[Any, ...]:
    """Return the value, or none, that is set aside; else that of the program's object."""
    found = state.untraced.get(key)
    return state.untraced.get(key, own()) if found is None else found


def serve(state: State, key: Attribute, aliases: Container[tuple[State, Attribute]] = ()) -> None:
    """Save an attribute for the method that is copying it; the trace lock is held."""
    for claim in list(state.claims):
        if not claim.saved and (claim.key == key or (state, claim.key) in aliases):
            claim.saved.append(tuple(Saved(value).copy for value in claim.find()))
