"""The work of a replication round does not creep up."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.bytecodes import check_count
from tests.harness.processes import environment

BYTECODES = {"put": 15_200, "get": 9_000}
"""Of three nodes for a lone request to a follower. `python -m tests.bench.bytecodes --top 30` shows
where they are."""


@pytest.mark.parametrize("op", BYTECODES)
def test_a_round_stays_within_its_bytecodes(op):
    printed = subprocess.run(
        [
            sys.executable,
            "-m",
            "tests.bench.bytecodes",
            "--op",
            op,
            "--clients",
            "1",
            "--top",
            "15",
        ],
        cwd=Path(__file__).parents[2],
        env=environment(),
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    ).stdout
    counted = int(re.search(r"([\d,]+) bytecodes", printed)[1].replace(",", ""))
    check_count(counted, BYTECODES[op], printed)
