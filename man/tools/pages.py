"""Finds the pages of the manual and refreshes their generated parts."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from man.tools import commands, python, roff, tables
from man.tools.text import MAN, ROOT, PageError, fence
from raftctl.commands.about import SHELLS, script

_LANGUAGES: Final = {".py": "python", ".yml": "yaml"}


def _example(_level: int, name: str) -> Iterator[str]:
    path = MAN / "examples" / name
    yield fence(path.read_text(), _LANGUAGES.get(path.suffix, path.suffix[1:] or "text"))


GENERATORS: Final[dict[str, Callable[..., Iterator[str]]]] = {
    "example": _example,
    "value": tables.value,
    "default": tables.default,
    "python": python.reference,
    "methods": python.methods,
    "description": commands.description,
    "commands": commands.commands,
    "options": commands.options,
    "groups": commands.groups,
    "environment": commands.environment,
    "exit-codes": commands.exit_codes,
    "settings": tables.settings,
    "metrics": tables.metrics,
    "causes": tables.causes,
    "kv-refusals": tables.kv_refusals,
    "events": tables.events,
    "limits": tables.limits,
    "admin-requests": tables.admin_requests,
    "admin-errors": tables.admin_errors,
}
"""Each takes the level for its headings and the marker's arguments, and yields blocks."""

# Code and headings are matched too: markers in code are text, and headings set the level.
_PART: Final = re.compile(
    r"^[ ]*(?P<fence>`{3,})[^`\n]*\n.*?^[ ]*(?P=fence)$"
    r"|`[^`\n]+`"
    r"|^(?P<heading>\#+)[ ]"
    r"|<!--[ ]begin[ ](?P<call>[^\n]+?)[ ]-->(?:(?!<!--[ ]begin[ ]).)*?<!--[ ]end[ ]-->"
    r"|(?P<unpaired><!--[ ](?:begin|end)[ ])",
    re.MULTILINE | re.DOTALL,
)


def pages() -> list[Path]:
    """Return the Markdown files that can have generated parts."""
    return [ROOT / "README.md", *sorted(MAN.glob("*.md"))]


def is_reference(page: Path) -> bool:
    """Return whether a page has a manual section in its name, and so a roff form."""
    return re.search(r"\.\d\.md$", page.name) is not None


def refresh(markdown: str) -> str:
    """Return a page with the text between each pair of markers generated again."""
    level = 1

    def replace(found: re.Match[str]) -> str:
        nonlocal level
        if found["heading"]:
            level = len(found["heading"])
        if not (found["call"] or found["unpaired"]):
            return found[0]
        try:
            return _generate(found, level + 1)
        except (PageError, ImportError, AttributeError, OSError) as error:
            line = markdown.count("\n", 0, found.start()) + 1
            raise PageError(f"line {line}: {error}") from error

    return _PART.sub(replace, markdown)


def _generate(found: re.Match[str], level: int) -> str:
    if found["unpaired"]:
        raise PageError("each <!-- begin ... --> needs one <!-- end -->")
    name, *arguments = found["call"].split()
    if name not in GENERATORS:
        raise PageError(f"no generator {name!r}; there are {', '.join(GENERATORS)}")
    before = found.string[: found.start()].rpartition("\n")[2]
    is_inline = name in ("value", "default")
    if is_inline and re.fullmatch(r"\s*(?:[-*]|\d+\.)?\s*", before):
        raise PageError("a value cannot begin a line: Markdown would show the line as raw HTML")
    gap = "" if is_inline else "\n\n"
    blocks = GENERATORS[name](level, *arguments)
    return gap.join([f"<!-- begin {found['call']} -->", *blocks, "<!-- end -->"])


def generated_files(page: Path) -> dict[Path, str]:
    """Return the up-to-date text of a page and, for a reference page, of its roff form."""
    try:
        files = {page: refresh(page.read_text())}
        if is_reference(page):
            files[page.with_suffix("")] = roff.convert(files[page], version=version(), date=_date())
    except PageError as error:
        raise PageError(f"{page.name}: {error}") from error
    return files


def completions() -> dict[Path, str]:
    """Return the shell completion scripts."""
    return {
        ROOT / "completions" / f"{program}.{shell}": script(shell, program)
        for program in ("raftctl", "raftd")
        for shell in SHELLS
    }


def version() -> str:
    """Return the version of the package."""
    return str(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"])


def _date() -> str:
    """Return the date of the newest release."""
    found = re.search(r"^## .*(\d{4}-\d\d-\d\d)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    if found is None:
        raise PageError("no heading of CHANGELOG.md has a date")
    return found[1]
