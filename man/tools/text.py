"""Helpers that write and parse Markdown."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from markdown_it import MarkdownIt
from markdown_it.tree import SyntaxTreeNode

MAN: Final = Path(__file__).resolve().parents[1]
ROOT: Final = MAN.parent

PARSER: Final = MarkdownIt("commonmark").enable("table")

_CODE_SPAN: Final = re.compile(r"``(.+?)``|`([^`]+)`")
_SPHINX_ROLE: Final = re.compile(r":\w+:(?=`)")
_PAGE_REFERENCE: Final = re.compile(r"(?<![\w\[])(raft[\w.-]*)\((\d)\)")
_FLAG: Final = re.compile(r"(?<![\w`-])--[a-z][a-z0-9-]*")


class PageError(Exception):
    """A page cannot be generated as it is written."""


def parse(markdown: str) -> SyntaxTreeNode:
    """Return the syntax tree of a page."""
    return SyntaxTreeNode(PARSER.parse(markdown))


def plain_text(node: SyntaxTreeNode) -> str:
    """Return the text below a node, without markup."""
    return "".join(
        " " if each.type == "softbreak" else each.content
        for each in node.walk()
        if each.type in ("text", "code_inline", "softbreak")
    )


def anchors(tree: SyntaxTreeNode) -> list[str]:
    """Return the anchor of each heading, in order, as git hosts derive it."""
    found: list[str] = []
    for node in tree.walk():
        if node.type == "heading":
            base = anchor = re.sub(r"[^\w -]", "", plain_text(node).lower()).replace(" ", "-")
            repeats = 0
            while anchor in found:
                repeats += 1
                anchor = f"{base}-{repeats}"
            found.append(anchor)
    return found


def prose(text: str) -> str:
    """Convert a paragraph of a help text or docstring to one line of Markdown.

    Code spans are kept, flags become code spans, and references such as raftd(8) become links.
    """
    text = _SPHINX_ROLE.sub("", " ".join(text.split()))
    parts, position = [], 0
    for span in _CODE_SPAN.finditer(text):
        parts += [_escape(text[position : span.start()]), code(span[1] or span[2])]
        position = span.end()
    return "".join([*parts, _escape(text[position:])])


def _escape(text: str) -> str:
    text = re.sub(r"[\\*<~$]|(?<!\w)_|\](?=\()", r"\\\g<0>", text)
    text = _FLAG.sub(r"`\g<0>`", text)
    return _PAGE_REFERENCE.sub(r"[\1(\2)](\1.\2.md)", text)


def code(text: object) -> str:
    """Return a code span."""
    return f"`` {text} ``" if "`" in str(text) else f"`{text}`"


def fence(text: str, language: str = "text") -> str:
    """Return a fenced code block."""
    longest = max(map(len, re.findall("`+", text)), default=0)
    marks = "`" * max(3, longest + 1)
    return f"{marks}{language}\n{text.rstrip()}\n{marks}"


def heading(level: int, title: str) -> str:
    """Return a heading."""
    return f"{'#' * min(level, 6)} {title}"


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table whose cells are Markdown already."""

    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"

    return "\n".join([line(head), "|" + "---|" * len(head), *map(line, rows)])
