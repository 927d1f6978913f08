"""Converts text to mdoc, the language of manual pages."""

from __future__ import annotations

import re
from collections.abc import Iterator


def escape(text: str) -> str:
    """Return text with the special characters of troff escaped."""
    text = text.replace("\\", "\\e")
    # The dashes of options must be copied as typed; those inside words may be hyphens.
    text = re.sub(r"(?<![\w-])-{1,2}(?=[\w-]|$)", lambda m: "\\-" * len(m[0]), text)
    text = text.replace("Ctrl-C", "Ctrl\\-C")
    return text.replace("~", "\\(ti").replace("^", "\\(ha")


def bold(text: str) -> str:
    """Return escaped text; text in backticks, or between pairs of asterisks, is bold."""
    return re.sub(r"(`|\*\*)([^`*]+)\1", r"\\fB\2\\fP", escape(text))


_PAGE = re.compile(r"(?<!\S)(raft[\w.-]*)\((\d)\)([.,;:]*)(?!\S)")
"""A reference to another page, and the punctuation after it."""


def sentences(text: str) -> list[str]:
    """Return a paragraph as lines of source, one for each sentence and reference."""
    lines: list[str] = []
    for one in re.split(r"(?<=[.!?]) +", " ".join(text.split())):
        before, *rest = _PAGE.split(one)
        for words, name, section, after in zip(
            [before, *rest[3::4]], rest[::4], rest[1::4], rest[2::4], strict=False
        ):
            lines += [words, " ".join([f".Xr {name} {section}", *after])]
        lines.append(rest[-1] if rest else before)
    return [_line(line.strip()) for line in lines if line.strip()]


def _line(text: str) -> str:
    if text.startswith(".Xr raft"):
        return text
    return "\\&" + bold(text) if text.startswith((".", "'")) else bold(text)


def example(text: str, *, indent: bool = False) -> list[str]:
    """Return code as a literal block."""
    lines = [".Bd -literal -offset indent" if indent else ".Bd -literal"]
    for line in text.rstrip("\n").splitlines():
        shown = line.replace("\\", "\\e").replace("-", "\\-").replace("~", "\\(ti")
        shown = shown.replace("^", "\\(ha").replace("`", "\\(ga").replace("'", "\\(aq")
        lines.append("\\&" + shown if shown.startswith((".", "\\(aq")) else shown)
    return [*lines, ".Ed"]


def from_markdown(text: str) -> Iterator[str]:
    """Yield the mdoc of a page that is written in a subset of Markdown.

    The subset has headings, paragraphs, ``- `` lists, tables, fenced code, and terms whose text
    follows, indented by four blanks. Paragraphs that start with a dot or an @ are copied.
    """
    section, after_heading = "", True
    for n, piece in enumerate(
        re.split(r"^```\w*\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)
    ):
        if n % 2:
            yield from example(piece, indent=True)
            after_heading = False
            continue
        for block in filter(None, re.split(r"\n{2,}", piece.strip("\n"))):
            if block.startswith("#"):
                marks, _, section = block.partition(" ")
                yield f".S{'h' if marks == '#' else 's'} {section}"
                after_heading = True
                continue
            if block.startswith((".", "@")):
                yield from block.splitlines()
                section = ""
            elif section == "NAME":
                name, _, meaning = block.partition(" - ")
                yield from (f".Nm {name}", f".Nd {meaning}")
            elif section == "SEE ALSO":
                pages = re.findall(r"([\w.-]+)\((\d)\)", block)
                pages.sort(key=lambda page: (page[1], page[0]))
                yield from (f".Xr {name} {number} ," for name, number in pages[:-1])
                yield ".Xr {} {}".format(*pages[-1])
            else:
                yield from _block(block, first=after_heading)
            after_heading = False


def _block(block: str, *, first: bool) -> Iterator[str]:
    lines = block.splitlines()
    if block.startswith("- "):
        yield ".Bl -bullet -compact"
        for item in re.split(r"^- ", block, flags=re.MULTILINE)[1:]:
            yield from (".It", *sentences(item))
        yield ".El"
    elif len(lines) > 1 and lines[1].startswith("    "):
        yield ".Bl -tag -width Ds"
        for term, meaning in re.findall(r"^(\S.*)\n((?:    .*(?:\n|$))+)", block, re.MULTILINE):
            yield from (f".It {bold(term)}", *sentences(meaning))
        yield ".El"
    elif block.startswith("|"):
        yield from _table(lines)
    else:
        yield from ([] if first else [".Pp"])
        yield from sentences(block)


def _table(lines: list[str]) -> Iterator[str]:
    """Yield a table as a list: its columns would not fit on a terminal."""
    head, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    yield ".Bl -tag -width Ds"
    for term, *cells in rows:
        yield f".It {bold(term)}"
        if len(cells) == 1:
            yield from sentences(cells[0])
            continue
        for name, cell in zip(head[1:], cells, strict=True):
            if cell:
                yield from sentences(f"{name} {cell}.")
    yield ".El"
