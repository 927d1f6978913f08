"""The examples in the manual page raft(7) run and print the expected text."""

from __future__ import annotations

import io
import re
from contextlib import redirect_stdout
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[3] / "man" / "raft.7.md"

PRINTED = {
    "single": "[b'hello']\n",
    "five": "True True\n",
    "fast": "[]\n[b'a', b'b', b'c']\n",
    "counter": "2\n42\n[52, 52, 52, 52]\n[1, 2, 3, 4]\n",
}


def _examples() -> dict[str, str]:
    section = PAGE.read_text().partition("\n## Examples\n")[2]
    return dict(zip(PRINTED, re.findall(r"```python\n(.*?)```", section, re.S), strict=True))


def test_every_example_has_an_expected_text() -> None:
    assert _examples().keys() == PRINTED.keys()


@pytest.mark.parametrize("name", PRINTED)
def test_example_runs(name: str) -> None:
    printed = io.StringIO()
    with redirect_stdout(printed):
        exec(compile(_examples()[name], f"raft.7:{name}", "exec"), {})
    assert printed.getvalue() == PRINTED[name]
