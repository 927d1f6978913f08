"""Writes the manual as web pages."""

from __future__ import annotations

import shutil
from html import escape
from pathlib import Path
from typing import Final

from markdown_it.tree import SyntaxTreeNode

from man.tools.text import MAN, PARSER, anchors, plain_text

_FRAME: Final = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<link rel="stylesheet" href="manual.css">
<nav><a href="index.html">raftd manual</a></nav>
{body}</html>
"""


def write(directory: Path) -> None:
    """Write one file for each page, with the examples and images that they link to."""
    directory.mkdir(parents=True, exist_ok=True)
    shutil.copy(MAN / "tools" / "manual.css", directory)
    for folder in ("examples", "images"):
        ignore = shutil.ignore_patterns("__pycache__")
        shutil.copytree(MAN / folder, directory / folder, ignore=ignore, dirs_exist_ok=True)
    for page in MAN.glob("*.md"):
        (directory / _file_name(page.name)).write_text(_render(page.read_text()))


def _file_name(page: str) -> str:
    return "index.html" if page == "README.md" else page.removesuffix(".md") + ".html"


def _render(markdown: str) -> str:
    tokens = PARSER.parse(markdown)
    tree = SyntaxTreeNode(tokens)
    headings = [token for token in tokens if token.type == "heading_open"]
    for token, anchor in zip(headings, anchors(tree), strict=True):
        token.attrs["id"] = anchor
    for token in (child for block in tokens for child in block.children or ()):
        if token.type != "link_open":
            continue
        target, mark, anchor = str(token.attrs["href"]).partition("#")
        if target.startswith("../"):  # A file of the repository, which is not copied.
            token.attrs = {"title": target.removeprefix("../")}
        elif target.endswith(".md") and "/" not in target:
            token.attrs["href"] = _file_name(target) + mark + anchor
    body = PARSER.renderer.render(tokens, PARSER.options, {})
    return _FRAME.format(title=escape(plain_text(tree.children[0])), body=body)
