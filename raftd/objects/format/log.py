"""The logger of objects, whose warnings must not change the result of a call or a read."""

import logging
from contextlib import suppress
from typing import Final

_logger: Final = logging.getLogger("raftd")


def warning(message: str, *args: object) -> None:
    with suppress(Exception):  # The program's record factory or filter may raise on one member.
        _logger.warning(message, *args, stacklevel=2)


def error(message: str, *args: object) -> None:
    with suppress(Exception):
        _logger.error(message, *args, stacklevel=2)
