"""Output formats: one JSON object, lines of JSON, or text with aligned tables."""

from __future__ import annotations

import codecs
import contextlib
import io
import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, islice
from typing import IO, TYPE_CHECKING, Any, Final, NamedTuple, TextIO

from raftctl.errors import CtlError, ExitCode
from raftwire.errors import lines_of

if TYPE_CHECKING:
    from google.protobuf.message import Message

SCHEMA: Final = "raftctl/v1"
ROWS_IN_MEMORY: Final = 100
ROWS_ALIGNED: Final = 100

_SGR: Final = {"bold": "1", "dim": "2", "red": "31", "green": "32", "yellow": "33", "cyan": "36"}


_CONTROL_CHARACTERS: Final = (
    r"\x1b(?!\[(?:(?:0|1|2|31|32|33|36);?)+m)"
    r"|[\x00-\x09\x0b-\x1a\x1c-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
)
"""Control characters in text, other than line ends and the styles that ``Output.style`` adds."""

_NUMBER: Final = re.compile(r"[0-9][^:,]{0,19}")
"""A number with its unit. Addresses, lists of ids and hashes do not match."""

_ASCII_FALLBACKS: Final = str.maketrans("─│·▁▂▃▄▅▆▇█", "-|-__..::##")


def _encode_fallback(error: UnicodeError) -> tuple[str | bytes, int]:
    """Replace characters that the terminal cannot encode: lines by ASCII, others by escapes."""
    if isinstance(error, UnicodeEncodeError):
        text = error.object[error.start : error.end].translate(_ASCII_FALLBACKS)
        if text.isascii():
            return text, error.end
    return codecs.backslashreplace_errors(error)


codecs.register_error("raftctl", _encode_fallback)


def safe(text: str) -> str:
    """Return text with its control characters escaped.

    Much of the output comes from other hosts, and must not be able to control the terminal.
    """
    if text.isprintable():
        return text
    return re.sub(
        _CONTROL_CHARACTERS, lambda m: m[0].encode("unicode_escape").decode("ascii"), text
    )


def discard(stream: TextIO) -> None:
    """Redirect a failed stream to /dev/null, so that flushing it at exit succeeds."""
    null = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, stream.fileno())
    os.close(null)


class Meta(NamedTuple):
    """Which node answered, and the leader and term that it knew."""

    node: int = 0
    leader: int = 0
    term: int = 0
    cluster_id: str = ""


class Styled(str):
    """Text with a style (``bold``, ``red``, ...) that is only shown on a terminal."""

    __slots__ = ("style",)
    style: str

    def __new__(cls, text: object, style: str = "") -> Styled:
        """Make the text; several styles are separated by spaces."""
        made = super().__new__(cls, text)
        made.style = style
        return made


def printable(data: bytes) -> str:
    """Return bytes as one line of text: UTF-8 with control characters escaped, or else hex."""
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        return "0x" + data.hex()
    if text.isprintable():
        return text
    return "".join(
        c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in text
    )


def format_bytes(count: int) -> str:
    """Format a size: ``512B``, ``1.5KiB``, ``3.2GiB``."""
    if count < 1024:
        return f"{count}B"
    size = float(count)
    for unit in ("KiB", "MiB", "GiB"):
        size /= 1024
        if size < 1024:
            return f"{size:.1f}{unit}"
    return f"{size / 1024:.1f}TiB"


def format_ms(milliseconds: float) -> str:
    """Format a duration: ``0.8ms``, ``240ms``, ``3.2s``, ``5m10s``, ``2h5m``."""
    if milliseconds < 10:
        return f"{milliseconds:.1f}ms"
    if milliseconds < 1000:
        return f"{milliseconds:.0f}ms"
    seconds = milliseconds / 1000
    if seconds < 60:
        return f"{seconds:.1f}s"
    minutes, seconds = divmod(int(seconds), 60)
    if minutes < 60:
        return f"{minutes}m{seconds}s"
    hours, minutes = divmod(minutes, 60)
    if hours < 48:
        return f"{hours}h{minutes}m"
    return f"{hours // 24}d{hours % 24}h"


def percentile(times: Sequence[float], percent: float) -> float:
    """Return a percentile (0 to 100) of sorted durations, or 0 if there are none."""
    return times[min(len(times) - 1, int(percent / 100 * len(times)))] if times else 0.0


def format_ids(ids: Iterable[int]) -> str:
    """Return ids as ``1,2,3``, or a hyphen when there are none."""
    return ",".join(str(i) for i in sorted(ids)) or "-"


Text = str | Iterable[str] | Callable[[], None]
"""A human-readable answer: a line, several lines, or a function that prints it."""


class Rows:
    """A list in a JSON answer that may be too long for memory.

    It is kept in a temporary file until the answer is complete, so that a command that fails midway
    prints one error object instead of half an answer.
    """

    def __init__(self) -> None:
        self.items: list[Mapping[str, Any]] = []  # The rows that are not in the file yet.
        self._file: IO[str] | None = None

    def extend(self, items: Iterable[Mapping[str, Any]]) -> None:
        import json
        import tempfile

        self.items.extend(items)
        if len(self.items) < ROWS_IN_MEMORY:
            return
        try:
            comma = ", " if self._file else ""
            self._file = self._file or tempfile.TemporaryFile("w+", encoding="utf-8")  # noqa: SIM115
            self._file.write(comma + json.dumps(self.items, ensure_ascii=False)[1:-1])
            self._file.flush()
        except OSError as error:
            raise CtlError(
                "FILE",
                f"the answer cannot be kept in {tempfile.gettempdir()}: {error.strerror}.",
                hint="set TMPDIR, or use -o ndjson, which needs no file",
            ) from None
        self.items.clear()

    @property
    def in_memory(self) -> bool:
        return self._file is None

    def write_to(self, stream: TextIO) -> None:
        """Write a list that is not `in_memory` as JSON, and remove its file."""
        import json
        import shutil

        assert self._file is not None
        with self._file as file:
            file.seek(0)
            stream.write("[")
            shutil.copyfileobj(file, stream)
        rest = json.dumps(self.items, ensure_ascii=False)[1:]
        stream.write(f", {rest}" if self.items else rest)


class Output:
    """Writes answers to standard output and messages to standard error."""

    def __init__(
        self,
        format: str = "table",
        *,
        color: str = "auto",
        quiet: bool = False,
        stdout: TextIO | None = None,
        stderr: TextIO | None = None,
    ) -> None:
        self.format = format
        self.quiet = quiet
        self.meta = Meta()  # From the last answer.
        self.stdout = stdout if stdout is not None else sys.stdout
        self.stderr = stderr if stderr is not None else sys.stderr
        if isinstance(self.stdout, io.TextIOWrapper):
            # JSON is UTF-8 in any locale; other output uses the terminal's encoding.
            encoding = "utf-8" if self.machine else None
            self.stdout.reconfigure(
                encoding=encoding, errors="backslashreplace" if encoding else "raftctl"
            )
        dumb = os.environ.get("TERM", "dumb") == "dumb"
        terminal = self.stdout.isatty()
        wanted = terminal and not dumb and not os.environ.get("NO_COLOR")
        self.color = color == "always" or (color == "auto" and wanted and format == "table")
        self.live = terminal and not dumb and format == "table"  # It can be redrawn.

    @property
    def machine(self) -> bool:
        """Whether the output format is JSON."""
        return self.format in ("json", "ndjson")

    def style(self, text: str, style: str = "") -> str:
        """Apply the given style, or else the text's own, if colour is on."""
        style = style or getattr(text, "style", "")
        if not self.color or not style or not text:
            return str(text)
        codes = ";".join(_SGR[name] for name in style.split())
        return f"\x1b[{codes}m{text}\x1b[0m"

    def result(
        self, answer: Message | Mapping[str, Any], human: Text = "", *, rows: str = ""
    ) -> None:
        """Show the answer of a command; scripts rely on the names of its fields.

        With ``ndjson``, the list in the field named by ``rows`` is printed one item per line.
        """
        if not self.machine:
            self._print(human)
            return
        data = _plain(answer)
        if self.format == "ndjson" and rows:
            for item in data[rows]:
                self._json(item)
            return
        envelope: dict[str, Any] = {"schema": SCHEMA, "ok": True, **self.meta._asdict()}
        if not self.meta.cluster_id:
            del envelope["cluster_id"]
        self._json(envelope | {"as_of": now(), "data": data})

    def record(self, item: Message | Mapping[str, Any], human: Text = "") -> None:
        """Show one item of a stream: a line of JSON, or text."""
        if self.machine:
            self._json(_plain(item), pretty=False)
        else:
            self._print(human)
        self.stdout.flush()

    def exit_when_reader_closes(self) -> None:
        """Exit as soon as the reader closes standard output, even if there is nothing to write.

        ``kv watch KEY | head -1`` waits for one change. Without this it would wait for another one.
        """
        import select
        import threading

        def wait() -> None:
            poll = select.poll()
            with contextlib.suppress(io.UnsupportedOperation):  # An in-memory stream.
                poll.register(self.stdout, 0)  # poll always reports errors and hang-ups.
                poll.poll()
                os._exit(ExitCode.BROKEN_PIPE)

        threading.Thread(target=wait, daemon=True).start()

    def error(self, error: CtlError) -> None:
        """Show a failure: JSON on standard output, or text on standard error."""
        if self.machine:
            envelope: dict[str, Any] = {"schema": SCHEMA, "ok": False, "error": error.as_dict()}
            if error.data and self.format == "json":
                envelope["data"] = error.data
            self._json(envelope)
            return
        color = self.color and self.stderr.isatty()
        name = f"\x1b[1;31merror\x1b[0m ({error.code})" if color else f"error ({error.code})"
        self.message(f"raftctl: {name}: " + "\n  ".join(lines_of(error.message)))
        if error.hint:
            self.message("  hint: " + "\n        ".join(lines_of(error.hint)))

    def message(self, text: str) -> None:
        """Write a line to standard error; a failure to write does not change the exit code."""
        try:
            self.stderr.write(safe(text) + "\n")
            self.stderr.flush()
        except OSError:
            discard(self.stderr)

    def line(self, text: str = "", style: str = "") -> None:
        """Write one line of text, with the given style or else its own."""
        self.stdout.write(safe(self.style(text, style).replace("\n", "\\n")) + "\n")

    def lines(self, head: str, text: str, style: str = "", shown: set[str] | None = None) -> None:
        """Write a text of several lines, such as advice, after ``head`` and aligned with it.

        Args:
            shown: Collects the lines. After a text's first line, those in it are left out.
        """
        first, *more = lines_of(text) or [""]
        if shown is not None:
            more = list(dict.fromkeys("see above" if line in shown else line for line in more))
            shown.update(lines_of(text))
        self.line(f"{head}{first}", style)
        for line in more:
            self.line(f"{'':{len(head)}}{line}", style)

    def clear(self) -> None:
        """Clear the screen; the new content appears when the output is flushed."""
        if isinstance(self.stdout, io.TextIOWrapper):
            self.stdout.reconfigure(line_buffering=False)
        self.stdout.write("\x1b[H\x1b[2J")

    def note(self, text: str) -> None:
        """Write a remark to standard error, unless quiet or in JSON modes."""
        if self.quiet or self.machine:
            return
        self.stdout.flush()
        color = self.color and self.stderr.isatty()
        self.message(f"\x1b[2m{text}\x1b[0m" if color else text)

    def warn(self, text: str) -> None:
        """Warn on standard error of input that has no effect, or an unexpected one."""
        self.message(f"raftctl: warning: {text}")

    def table(self, headers: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
        """Write aligned columns; numeric columns are right-aligned.

        The first `ROWS_ALIGNED` rows decide the layout, so that any number can follow.
        """
        texts = ([each if isinstance(each, str) else str(each) for each in row] for row in rows)
        cells: list[list[str]] = [[Styled(header, "bold") for header in headers]]
        cells += islice(texts, ROWS_ALIGNED)
        columns = list(zip(*cells, strict=True))
        widths = [max(map(len, column)) for column in columns]
        right = [_are_numbers(column[1:]) for column in columns]
        if not right[-1]:
            widths[-1] = 0  # Nothing follows it, and one large value would pad every row.
        for row in chain(cells, texts):
            parts = []
            for cell, width, numeric in zip(row, widths, right, strict=True):
                shown, padding = self.style(cell), " " * (width - len(cell))
                parts.append(padding + shown if numeric else shown + padding)
            self.line("  ".join(parts).rstrip())

    def pairs(self, pairs: Iterable[tuple[str, object]]) -> None:
        """Write ``name  value`` lines with the values aligned."""
        items = list(pairs)
        width = max(len(name) for name, _ in items)
        for name, value in items:
            shown = value if isinstance(value, str) else str(value)
            self.line(f"{self.style(name, 'dim')}{' ' * (width - len(name))}  {self.style(shown)}")

    def binary(self, data: bytes) -> None:
        """Write bytes unchanged, without encoding or escaping."""
        self.stdout.flush()
        self.stdout.buffer.write(data)
        self.stdout.buffer.flush()

    def value(self, data: bytes) -> None:
        """Write a stored value unchanged; on a terminal, end its line."""
        self.binary(data)
        if self.stdout.isatty() and not data.endswith(b"\n"):
            self.line()

    def _print(self, human: Text) -> None:
        if callable(human):
            human()
        elif human:
            for text in [human] if isinstance(human, str) else human:
                self.line(text)

    def _json(self, item: object, *, pretty: bool = True) -> None:
        import json

        pretty = pretty and self.format == "json" and self.stdout.isatty()
        long: dict[str, Rows] = {}

        def placeholder(rows: object) -> object:
            if not isinstance(rows, Rows):
                raise TypeError(f"{type(rows).__name__} is not JSON")
            if rows.in_memory:
                return rows.items
            long[mark := os.urandom(16).hex()] = rows
            return mark

        text = json.dumps(
            item, ensure_ascii=False, indent=2 if pretty else None, default=placeholder
        )
        for mark, rows in long.items():
            before, _, text = text.partition(f'"{mark}"')
            self.stdout.write(before)
            rows.write_to(self.stdout)
        self.stdout.write(text + "\n")


def _plain(answer: Message | Mapping[str, Any]) -> Mapping[str, Any]:
    if isinstance(answer, Mapping):
        return answer
    from raftwire.message_json import to_dict

    return to_dict(answer)


def now() -> str:
    """Return the wall-clock time in UTC, to the millisecond."""
    seconds = time.time()
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
    return f"{stamp}.{int(seconds % 1 * 1000):03d}Z"


def _are_numbers(cells: Iterable[str]) -> bool:
    """Return whether cells are such as "3", "12ms", "1.5KiB" or "98%"; some may be empty."""
    shown = [cell for cell in cells if cell not in ("", "-")]
    return bool(shown) and all(map(_NUMBER.fullmatch, shown))
