"""The generators of the manual: markers, the Python reference, and roff."""

from __future__ import annotations

from typing import TypedDict, TypeVar, Unpack

import pytest
from click.testing import CliRunner

from man.tools import pages, python, roff
from man.tools.__main__ import main
from man.tools.text import anchors, parse, prose

VALUE = "<!-- begin value raftwire.limits.MIB -->{}<!-- end -->"


def test_a_generated_part_is_replaced_and_stays_the_same_afterwards():
    fresh = pages.refresh("## Codes\n\n<!-- begin exit-codes -->\nstale\n<!-- end -->\n\nAfter.\n")
    assert "stale" not in fresh
    assert "\n| 0 | " in fresh
    assert fresh.endswith("<!-- end -->\n\nAfter.\n")
    assert pages.refresh(fresh) == fresh


def test_a_value_stays_in_its_line():
    assert pages.refresh("It is " + VALUE.format("7")) == "It is " + VALUE.format("1,048,576")


def test_markers_in_code_are_left_alone():
    page = f"```\nIt is {VALUE.format('7')}\n```\n\n`<!-- end -->`\n"
    assert pages.refresh(page) == page


def test_generated_headings_are_one_level_below_the_last_written_one():
    part = "<!-- begin commands raftctl status -->\n<!-- end -->\n"
    fresh = pages.refresh(f"## A\n```sh\n# comment\n```\n{part}### B\n{part}")
    assert "\n### raftctl status\n" in fresh
    assert "\n#### raftctl status\n" in fresh


@pytest.mark.parametrize(
    ("page", "error"),
    [
        ("\n<!-- begin metrics -->\n", "line 2: each"),
        ("<!-- begin metrics -->\ntext\n<!-- begin events -->\n<!-- end -->", "line 1: each"),
        ("<!-- begin nothing -->\n<!-- end -->", "no generator"),
        ("<!-- begin example nothing.py -->\n<!-- end -->", "nothing.py"),
        ("<!-- begin commands raftctl nothing -->\n<!-- end -->", "no command"),
        ("<!-- begin python raft.RawNode nothing -->\n<!-- end -->", "no public member"),
        (VALUE.format(""), "cannot begin a line"),
    ],
)
def test_a_wrong_marker_is_reported_and_the_page_is_kept(page, error, tmp_path):
    path = tmp_path / "page.md"
    path.write_text(page)
    result = CliRunner().invoke(main, [str(path)])
    assert result.exit_code == 1
    assert error in result.output
    assert path.read_text() == page


async def renew(first: int, *leases: int, wait: bool = False, **options: str) -> list[int]:
    """Renew ``leases``; see raftd(8).

    Args:
        first, leases: Their ids,
            at most <n>.
    """


def test_the_reference_of_a_function(monkeypatch):
    monkeypatch.setattr("raft.renew", renew, raising=False)
    assert list(python.reference(2, "raft.renew")) == [
        "## `raft.renew`",
        "```python\nasync def renew(\n    first: int,\n    *leases: int,\n"
        "    wait: bool = False,\n    **options: str,\n) -> list[int]\n```",
        "Renew `leases`; see [raftd(8)](raftd.8.md).",
        "Arguments:",
        "- `first`, `leases`: Their ids, at most \\<n>.",
    ]


def test_prose_is_escaped_outside_code():
    assert prose("Use *args,\n--dry-run or `a*b`.") == "Use \\*args, `--dry-run` or `a*b`."


def test_anchors_are_those_of_git_hosts():
    tree = parse("# raftd(8): one node\n## `Kv.put`\n## Limits\n## Limits\n")
    assert anchors(tree) == ["raftd8-one-node", "kvput", "limits", "limits-1"]


def test_roff_of_a_page():
    page = (
        "# tool(1): do it\n\n## Use\n\nSee [raftd(8)](raftd.8.md), [locks](locks.md), `-x`.\n\n"
        "```\n.dot \\n\n```\n\n| Flag | Meaning |\n|---|---|\n| `a\\|b` | One. |\n"
    )
    assert roff.convert(page, version="1.0", date="2026-01-02").splitlines()[1:] == [
        '.TH TOOL 1 2026-01-02 "raftd 1.0"',
        ".SH NAME",
        "tool \\- do it",
        ".SH USE",
        "See raftd(8), locks (\\fIlocks.md\\fR), \\fB\\-x\\fR.",
        *(".PP", ".RS 4", ".EX", "\\&.dot \\en", ".EE", ".RE"),
        *(".TP", "\\fBa|b\\fR", "One."),
    ]


T = TypeVar("T")


class Options(TypedDict):
    """Keywords."""

    quota: int


class Box:
    """A box.

    Attributes:
        width, height: In metres,
            never negative.
    """

    @property
    def width(self):
        """See above."""

    @property
    def empty(self):
        """Whether it holds nothing."""

    def put(self):
        """Put an item."""

    put.__annotations__ = {"return": T}


def test_a_class_has_one_table_of_attributes(monkeypatch):
    monkeypatch.setattr(Box, "__module__", "raft")
    monkeypatch.setattr(python, "attribute_docs", lambda _: {})
    monkeypatch.setattr("raft.Box", Box, raising=False)
    assert list(python.reference(2, "raft.Box"))[1:] == [
        "A box.",
        "| Attribute | Meaning |\n|---|---|\n"
        "| `width`, `height` | In metres, never negative. |\n"
        "| `empty` | Whether it holds nothing. |",
        "### `Box.put`",
        "```python\ndef put() -> T\n```",
        "Put an item.",
    ]


def test_keyword_options_are_named_and_listed(monkeypatch):
    def start(**options):
        """Start."""

    start.__annotations__ = {"options": Unpack[Options]}
    monkeypatch.setattr("raft.start", start, raising=False)
    monkeypatch.setattr("raft.Options", Options, raising=False)
    assert "def start(**options: Unpack[Options])" in "".join(python.reference(2, "raft.start"))
    assert "| `quota` | `int` |" in "".join(python.reference(2, "raft.Options"))
