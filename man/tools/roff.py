"""Converts a reference page from Markdown to man(7) source."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from markdown_it.tree import SyntaxTreeNode

from man.tools.text import PageError, parse, plain_text

_TITLE: Final = re.compile(r"([\w.-]+)\((\d)\): (.+)")
_ESCAPES: Final = str.maketrans(
    {"\\": "\\e", "-": "\\-", "~": "\\(ti", "^": "\\(ha", "`": "\\(ga", "'": "\\(aq", '"': "\\(dq"}
)


def convert(markdown: str, *, version: str, date: str) -> str:
    """Return the man(7) source of a page whose title is ``# name(section): summary``."""
    first, *blocks = parse(markdown).children
    title = _TITLE.fullmatch(plain_text(first))
    if first.type != "heading" or title is None:
        raise PageError("a reference page begins with '# name(section): summary'")
    name, section, summary = title.groups()
    lines = [
        f'.\\" Generated from {name}.{section}.md by "make manual". Do not edit.',
        f'.TH {name.upper()} {section} {date} "raftd {version}"',
        ".SH NAME",
        f"{name} \\- {_escape(summary)}",
    ]
    if blocks and blocks[0].tag != "h2":
        lines.append(".SH DESCRIPTION")
    lines += _sections(blocks)
    return "\n".join(_without_empty_paragraphs(lines)) + "\n"


def _without_empty_paragraphs(lines: list[str]) -> Iterator[str]:
    for before, line in zip(["", *lines], lines, strict=False):
        if not (line == ".PP" and before.startswith((".SH", ".SS", ".PP"))):
            yield line


def _sections(blocks: Sequence[SyntaxTreeNode]) -> Iterator[str]:
    indented = False  # man(7) has two levels of headings; deeper ones indent their text.
    for block in blocks:
        if block.type != "heading":
            yield from _block(block)
            continue
        if indented:
            yield ".RE"
        title = plain_text(block)
        indented = block.tag not in ("h2", "h3")
        if indented:
            yield from (".PP", f"\\fB{_escape(title)}\\fR", ".RS 4")
        elif block.tag == "h2":
            yield f".SH {_escape(title.upper())}"
        else:
            yield f".SS {_escape(title)}"
    if indented:
        yield ".RE"


def _block(node: SyntaxTreeNode) -> Iterator[str]:
    match node.type:
        case "paragraph":
            if text := list(_text(node)):
                yield from (".PP", *text)
        case "fence" | "code_block":
            code = [_protect(_escape(line)) for line in node.content.splitlines()]
            yield from (".PP", ".RS 4", ".EX", *code, ".EE", ".RE")
        case "bullet_list" | "ordered_list":
            for number, item in enumerate(node.children, int(node.attrs.get("start", 1))):
                yield ".IP \\(bu 2" if node.type == "bullet_list" else f".IP {number}. 4"
                yield from _list_item(item)
        case "blockquote":
            yield from _indented(node.children)
        case "table":
            yield from _table(node)
        case "html_block" if re.fullmatch(r"(<!--.*?-->\s*)+", node.content, re.DOTALL):
            pass
        case _:
            raise PageError(f"line {node.map and node.map[0] + 1}: {node.type} has no roff form")


def _list_item(item: SyntaxTreeNode) -> Iterator[str]:
    rest = item.children
    if rest and rest[0].type == "paragraph":
        yield from _text(rest[0])
        rest = rest[1:]
    yield from _indented(rest)


def _indented(blocks: Sequence[SyntaxTreeNode]) -> Iterator[str]:
    if lines := [line for block in blocks for line in _block(block)]:
        yield from (".RS", *lines, ".RE")


def _table(node: SyntaxTreeNode) -> Iterator[str]:
    """Yield a table as a tagged list, because its columns would not fit on a terminal."""
    head, *rows = (each.children for each in node.walk() if each.type == "tr")
    for term, *cells in rows:
        yield from (".TP", " ".join(_text(term)) or "\\&")
        body: list[str] = []
        for title, cell in zip(head[1:], cells, strict=True):
            if text := " ".join(_text(cell)):
                label = f"{_escape(plain_text(title))}: " if len(cells) > 1 else ""
                body += [".br", label + text]
        yield from body[1:]


def _text(node: SyntaxTreeNode) -> Iterator[str]:
    for line in _inline(node, "R").splitlines():
        if line.strip():
            yield _protect(line.strip())


def _inline(node: SyntaxTreeNode, font: str) -> str:
    match node.type:
        case "text":
            return _escape(node.content)
        case "code_inline":
            return f"\\fB{_escape(node.content)}\\f{font}"
        case "softbreak" | "hardbreak":
            return "\n"
        case "html_inline":
            if node.content.startswith(("<!--", "<br")):
                return " " if node.content.startswith("<br") else ""
            raise PageError(f"{node.content} is read as HTML: put it in backticks")
        case "strong" | "em":
            inner = "B" if node.type == "strong" else "I"
            text = "".join(_inline(child, inner) for child in node.children)
            return f"\\f{inner}{text}\\f{font}"
    text = "".join(_inline(child, font) for child in node.children)
    if node.type == "link":
        target = str(node.attrs["href"]).partition("#")[0]
        if page := re.fullmatch(r"(.+)\.(\d)\.md", target):
            target = f"{page[1]}({page[2]})"
        if target and target not in plain_text(node):
            return f"{text} (\\fI{_escape(target)}\\f{font})"
    return text


def _escape(text: str) -> str:
    escaped = text.translate(_ESCAPES)
    return "".join(char if char.isascii() else f"\\[u{ord(char):04X}]" for char in escaped)


def _protect(line: str) -> str:
    """Keep a line that starts with a dot from being read as a macro."""
    return "\\&" + line if line.startswith(".") else line
