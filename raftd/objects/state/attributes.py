"""The ``__dict__`` that the program gets where the attributes of an object are guarded."""

from collections.abc import Callable, Iterator, MutableMapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    _Dict = dict[str, Any]
else:

    class _Dict(MutableMapping, dict):
        """A dict whose other methods use those for one item."""


class Attributes(_Dict):
    """Passes each use of an item on to a guard. It is a dict, because ``json`` requires one.

    Args:
        values: The real ``__dict__``.
        names: Returns the keys.
        get: Returns the item with one of these keys.
        intercept: Takes a name, and a value unless it is deleted; returns whether that is done.
    """

    def __init__(
        self,
        values: dict[str, Any],
        names: Callable[[], list[str]],
        get: Callable[[str], Any],
        intercept: Callable[..., bool] = lambda *_: False,
    ) -> None:
        dict.update(self, values)
        self._values, self._names, self._get, self._intercept = values, names, get, intercept

    def __getitem__(self, name: str) -> Any:
        if name not in self._names():
            raise KeyError(name)
        return self._get(name)

    def __setitem__(self, name: str, value: Any) -> None:
        if not self._intercept(name, value):
            self._values[name] = value

    def __delitem__(self, name: str) -> None:
        if not (name in self and self._intercept(name)):
            del self._values[name]

    def __contains__(self, name: object) -> bool:
        self._values.__contains__(name)  # `WatchedAttributes` notes the attempt.
        return name in self._names()

    def pop(self, name: str, /, *default: Any) -> Any:
        return default[0] if name not in self and default else super().pop(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._names())

    def __reversed__(self) -> Iterator[str]:
        return reversed(self._names())

    def __len__(self) -> int:
        return len(self._names())

    def __ior__(self, other: Any) -> "Attributes":  # type: ignore[override, misc]
        self.update(other)
        return self

    def __repr__(self) -> str:
        return repr(self.copy())

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (self.copy(),)
