"""A replicated number."""

from decimal import Decimal
from typing import TYPE_CHECKING, Generic, TypeVar

from raftd.objects.calling.methods import Marker, readonly, replicated
from raftd.objects.format.features import ROWS_VERSION, applying
from raftd.objects.object import Replicated
from raftd.objects.representation import represent
from raftd.objects.state.access import get_attribute
from raftd.objects.state.base import built_in

if TYPE_CHECKING:
    N = TypeVar("N", bound=float, default=int)
else:  # A default would forbid a program's own parameter after this one.
    N = TypeVar("N")


@built_in
class ReplicatedCounter(Replicated, Generic[N]):
    """A number that all members share. ``int(counter)`` and ``float(counter)`` read it.

    Attributes:
        value: The number.
    """

    if not TYPE_CHECKING:
        __getattribute__ = get_attribute  # An outvoted member withholds ``value``.

    def __init__(self, value: N = 0) -> None:  # type: ignore[assignment]
        self.value: N = value

    @replicated
    def add(self, amount: N = 1) -> N:  # type: ignore[assignment]
        """Add ``amount``, and return the new value."""
        self.value += amount  # type: ignore[assignment]
        return self.value

    @Marker(cluster_version=ROWS_VERSION)
    def set(self, value: N) -> N:
        """Set the number, and return its previous value."""
        is_decimal = isinstance(value, Decimal) and applying.features.typed_values
        if not (is_decimal or isinstance(value, (int, float))):
            raise TypeError(f"a counter holds a number, not {type(value).__name__}")
        before, self.value = self.value, value
        return before

    @readonly
    def get(self) -> N:
        """Return the number."""
        return self.value

    def __int__(self) -> int:
        return int(self.value)

    def __float__(self) -> float:
        return float(self.value)

    def __repr__(self) -> str:
        return represent(self._repr_value, repr)

    @readonly
    def _repr_value(self) -> N:
        return self.value
