"""The interface of the logger that the library uses, and a logger that drops everything."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol, TypeVar

_T = TypeVar("_T")


class Logger(Protocol):
    """The logger interface of the core: an event name, and values as keyword arguments.

    The core never configures logging, adds no handler and formats nothing.
    """

    def debug(self, event: str, /, *args: Any, **values: Any) -> Any:
        """Log a detail for debugging the protocol."""

    def info(self, event: str, /, *args: Any, **values: Any) -> Any:
        """Log a change of role, term or membership."""

    def warning(self, event: str, /, *args: Any, **values: Any) -> Any:
        """Log a fault of a peer or of the network."""


class NullLogger:
    """A `Logger` that drops all events."""

    __slots__ = ()

    def debug(self, event: str, /, **values: Any) -> None:
        """Do nothing."""

    info = warning = error = critical = debug


NULL_LOGGER: Final = NullLogger()


class WithLogger:
    """The method `with_logger`, in both forms that versions of the crate have.

    On the class it is the constructor, with the logger as its last argument. On an instance it
    sets the logger and returns the instance.
    """

    def __init__(self, set_logger: Callable[[Any, Logger], object]) -> None:
        self._set_logger = set_logger

    def __get__(self, instance: _T | None, owner: type[_T]) -> Callable[..., _T]:
        if instance is None:
            return owner

        def with_logger(logger: Logger) -> _T:
            self._set_logger(instance, logger)
            return instance

        return with_logger
