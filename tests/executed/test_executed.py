"""The measurement of executed statements."""

import ast
import signal
import sys

import pytest

from tests.executed.__main__ import read, record, table
from tests.executed.statements import count
from tests.repo.tree import ROOT

SOURCE = '''\
LIMIT = 1
def f(x):
    """Words."""
    y: int
    if (
        x
    ):
        return g(
            x)
    return 0
'''

KILLED = """
import os, signal
from raftwire.envelope import check_key
check_key("a")
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_only_statements_in_functions_count():
    tree = ast.parse(SOURCE)
    assert count(tree, {1, 2, 3, 4}) == (0, 3)
    assert count(tree, {6, 9}) == (2, 3)


@pytest.mark.long
def test_a_killed_process_leaves_its_lines(tmp_path):
    path = tmp_path / "killed.lines"
    assert record(path, [sys.executable, "-c", KILLED]) == -signal.SIGKILL
    file = ROOT / "common/raftwire/envelope.py"
    source = file.read_text().splitlines()
    executed = [source[number - 1].strip() for number in read(path)[file]]
    assert "return raw" in executed
    assert not any(line.startswith("raise") for line in executed)
    assert "| 0 % | 0 % |" in next(row for row in table([path]).splitlines() if "raftd/web" in row)
