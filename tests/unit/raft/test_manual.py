"""The library's examples print what its pages say."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.repo.tree import ROOT

PAGES = "".join((ROOT / "man" / name).read_text() for name in ("library.md", "raft.7.md"))
PRINTED = dict(re.findall(r"^```console\n\$ python (\S+)\n(.*?)^```$", PAGES, re.M | re.S))


@pytest.mark.parametrize("path", sorted(ROOT.glob("man/examples/raft_*.py")), ids=lambda p: p.name)
def test_example_prints_what_the_manual_shows(path):
    done = subprocess.run([sys.executable, path], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == (PRINTED[str(path.relative_to(ROOT))], "")
