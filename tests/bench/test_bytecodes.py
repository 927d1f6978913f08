"""The work of a replication round does not creep up."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.processes import environment

BYTECODES_MAX = {"put": 13_300, "get": 7_700}
"""Of three nodes for a lone request to a follower, with Python 3.11; later versions need fewer.
Lower these when the code gets cheaper. `python -m tests.bench.bytecodes --top 30` shows where the
bytecodes are."""


@pytest.mark.parametrize("op", BYTECODES_MAX)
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
    assert counted <= BYTECODES_MAX[op], printed
    assert counted > BYTECODES_MAX[op] / 2, f"lower the limit, or mend the tracer:\n{printed}"
