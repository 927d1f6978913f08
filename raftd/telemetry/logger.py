"""Structured logging, with structlog on top of the standard `logging` module.

Records go to the logger ``raftd``, which a program that embeds a node configures itself. In the
daemon only `set_up` configures logging: readable lines on a terminal and JSON otherwise, with the
node's term and applied index once it runs. Event names are listed in `raftd.telemetry.events`.
"""

import contextlib
import json
import logging
import os
import sys
from collections.abc import Callable, Mapping, MutableMapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, TextIO

from structlog.stdlib import BoundLogger, filter_by_level

Log = BoundLogger

LEVELS: Final = {"debug": 10, "info": 20, "warning": 30, "error": 40, "critical": 50}
"""The same numbers as in `logging`."""
_PRIORITIES: Final = {"debug": 7, "info": 6, "warning": 4, "error": 3, "critical": 2}
"""The priorities of syslog(3)."""
_COLORS: Final = {"debug": 32, "info": 32, "warning": 33, "error": 31, "critical": 31}
_BOUND: Final = ("node", "part")
"""Values that loggers add to every line."""

Tap = Callable[[str, str, Mapping[str, Any]], None]
"""Receives every event at info or above, whatever the level is: (event, level, values)."""

_logger: Final = logging.getLogger("raftd")


class _Values(dict[str, Any]):
    def __str__(self) -> str:
        return " ".join(f"{name}={value}" for name, value in self.items())


def new_log(**bound: Any) -> Log:
    """Return a logger that adds ``bound`` to every line; satisfies the core's ``Logger``."""
    return Log(_logger, (filter_by_level, _as_record), bound)


def _as_record(_logger: object, _method: str, values: MutableMapping[str, Any]) -> Any:
    """Convert an event to the arguments of a `logging` call."""
    event, exception = values.pop("event"), values.pop("exc_info", None)
    return ("%s: %s", event, _Values(values)), {"exc_info": exception}


def _parse_record(record: logging.LogRecord) -> tuple[str, str, _Values]:
    """Return a record's event, level and values. Other libraries' records are plain text."""
    level = record.levelname.lower()
    match record.args:
        case (str(event), _Values() as values):
            return event, level, values
    return "library", level, _Values(words=record.getMessage(), logger=record.name)


class _LineFormatter(logging.Formatter):
    """Formats records as console lines or JSON. ``context`` supplies values for every line."""

    def __init__(self, stream: TextIO, log_format: str) -> None:
        super().__init__()
        self.context: Callable[[], Mapping[str, Any]] = dict
        self._terminal, self._journal = stream.isatty(), in_journal(stream)
        self._console = log_format == "console" or (log_format == "auto" and self._terminal)

    def format(self, record: logging.LogRecord) -> str:
        event, level, found = _parse_record(record)
        values = dict(found)
        context_values = {
            name: value for name, value in self.context().items() if name not in values
        }
        exception = self.formatException(record.exc_info) if record.exc_info else ""
        time = datetime.fromtimestamp(record.created, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        if self._console:
            mark = f"[{level:<8}]"
            if self._terminal:
                mark = f"\x1b[{_COLORS[level]}m{mark}\x1b[0m"
            words = [
                f"{name}={_escaped(value)}"
                for name, value in sorted({**values, **context_values}.items())
            ]
            text = " ".join([time, mark, f"{event:<30}", *words])
            text += f"\n{exception}" if exception else ""
        else:
            values |= {"event": event, "level": level, "timestamp": time, **context_values}
            values |= {"exception": exception} if exception else {}
            text = json.dumps(values, default=repr)
        return with_priority(level, text) if self._journal else text


def _escaped(value: object) -> str:
    # Escape untrusted text, which could otherwise forge log lines or control the terminal.
    text = str(value)
    quoted = (" " in text and isinstance(value, str)) or not text.isprintable()
    return repr(text) if quoted else text


class _Tap(logging.Handler):
    def __init__(self, tap: Tap) -> None:
        super().__init__(logging.INFO)
        self._tap = tap

    def emit(self, record: logging.LogRecord) -> None:
        event, level, values = _parse_record(record)
        self._tap(event, level, {k: v for k, v in values.items() if k not in _BOUND})


class _Output(logging.StreamHandler[TextIO]):
    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802  (an override)
        """Fall back to standard error if the log file cannot be written, as on a full disk."""
        with contextlib.suppress(OSError, ValueError):
            print(self.format(record), file=sys.stderr, flush=True)

    def flush(self) -> None:
        """Flush, ignoring errors: otherwise a full disk would prevent switching to another file."""
        with contextlib.suppress(OSError):
            super().flush()


_output: Final = _Output()
"""The daemon's only output handler."""


def level() -> str:
    """Return the name of the current level."""
    return logging.getLevelName(_output.level).lower()


def set_level(name: str) -> None:
    """Log only lines of this level and above; KeyError if it is not one of `LEVELS`."""
    _output.setLevel(LEVELS[name])
    # Taps receive info events even if the output level is higher.
    _logger.setLevel(min(LEVELS[name], logging.INFO))


def set_tap(tap: Tap) -> None:
    """Pass every event at info or above to ``tap``."""
    logging.getLogger().addHandler(_Tap(tap))


def set_context(context: Callable[[], Mapping[str, Any]]) -> None:
    """Add the values that ``context`` returns to every line that does not have them."""
    if isinstance(_output.formatter, _LineFormatter):
        _output.formatter.context = context


def reopen(path: Path | None) -> None:
    """Reopen ``path``, or switch to standard error if None. On OSError nothing has changed."""
    # Line buffered: the file is complete if the process is killed.
    stream = sys.stderr if path is None else path.open("a", buffering=1, encoding="utf-8")
    previous = _output.setStream(stream)
    if previous not in (None, sys.stderr):
        with contextlib.suppress(OSError):
            previous.close()


def set_up(level_name: str, log_format: str, path: Path | None = None) -> Log:
    """Configure logging for the process and return its first logger; for ``path`` see `reopen`."""
    reopen(path)
    _output.setFormatter(_LineFormatter(_output.stream, log_format))
    logging.basicConfig(handlers=[_output], level=logging.WARNING, force=True)
    set_level(level_name)
    return new_log()


def with_priority(level_name: str, text: str) -> str:
    """Return text with its level before each line, as journald reads it; see sd-daemon(3)."""
    mark = f"<{_PRIORITIES[level_name]}>"
    return mark + text.replace("\n", f"\n{mark}")


def in_journal(stream: TextIO) -> bool:
    """Return whether what is written to a stream goes to systemd's journal."""
    try:
        found = os.fstat(stream.fileno())
    except (OSError, ValueError):
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"
