"""Structured logging, with structlog on top of the standard `logging` module.

Records go to the logger ``raftd``, which a program that embeds a node configures itself. In the
daemon only `set_up` configures logging: readable lines on a terminal and JSON otherwise, with the
node's term and applied index once it runs. Event names are listed in `raftd.telemetry.events`.
"""

import json
import logging
import os
import sys
from collections.abc import Callable, Mapping, MutableMapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, TextIO

from structlog.stdlib import BoundLogger, filter_by_level

from raftd.telemetry.output import Output, device_of, is_journal
from raftwire.errors import on_one_line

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

    def __init__(self, stream: TextIO | Output, log_format: str) -> None:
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
    text = on_one_line(str(value))
    quoted = (" " in text and isinstance(value, str)) or not text.isprintable()
    return repr(text) if quoted else text


class _Tap(logging.Handler):
    def __init__(self, tap: Tap) -> None:
        super().__init__(logging.INFO)
        self._tap = tap

    def emit(self, record: logging.LogRecord) -> None:
        event, level, values = _parse_record(record)
        self._tap(event, level, {k: v for k, v in values.items() if k not in _BOUND})


class _Handler(logging.Handler):
    """Writes lines to ``output``: the log file, or ``stderr``. `set_up` sets both."""

    stderr: Output | None = None
    output: Output | None = None

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = f"{self.format(record)}\n".encode("utf-8", "backslashreplace")
        except Exception:
            self.handleError(record)
            return
        if self.output is not None:
            self.output.write(line)


_output: Final = _Handler()
"""The daemon's only output handler."""
_standard: Final[list[Output]] = []
"""Standard output and standard error."""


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
    stderr = _output.stderr
    if stderr is None:
        return  # The program that embeds this node has its own handlers.
    if path is not None and _output.output is not None and _output.output.is_at(path):
        return  # If it is stalled, each further output would keep a thread and its lines.
    output = stderr if path is None else stderr.open_file(path)
    _output.acquire()  # Another thread may be writing to the previous one.
    previous, _output.output = _output.output, output
    _output.release()
    if previous is not None and previous is not stderr:
        previous.retire()


def set_up(level_name: str, log_format: str, data_dir: Path, path: Path | None = None) -> Log:
    """Configure logging for the process and return its first logger; for ``path`` see `reopen`.

    It also replaces ``sys.stdout`` and ``sys.stderr``, for the warnings of libraries and the prints
    of state machines. Call `finish` before the process ends, even if this raises.
    """
    # A closed standard descriptor would be given to the next file that is opened, perhaps the WAL.
    while (null := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(null)
    device = device_of(data_dir)
    _standard[:] = Output(1, device), Output(2, device)
    sys.stdout, sys.stderr = (output.as_text() for output in _standard)
    _output.stderr = _standard[1]
    reopen(path)
    assert _output.output is not None
    _output.setFormatter(_LineFormatter(_output.output, log_format))
    logging.basicConfig(handlers=[_output], level=logging.WARNING, force=True)
    set_level(level_name)
    return new_log()


def finish() -> None:
    """Write the queued lines if the log takes them soon, and restore the standard streams."""
    sys.stdout.flush()
    sys.stderr.flush()
    for output in dict.fromkeys((_output.output, *_standard)):
        if output is not None:
            output.finish()
    sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__


def with_priority(level_name: str, text: str) -> str:
    """Return text with its level before each line, as journald reads it; see sd-daemon(3)."""
    mark = f"<{_PRIORITIES[level_name]}>"
    return mark + text.replace("\n", f"\n{mark}")


def in_journal(stream: TextIO | Output) -> bool:
    """Return whether what is written to a stream goes to systemd's journal."""
    try:
        return is_journal(stream.fileno())
    except OSError, ValueError:
        return False
