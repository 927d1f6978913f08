"""The program of the tutorial prints what the tutorial shows."""

import re
import subprocess
import sys

from raftctl.ports import free_port
from tests.harness.processes import environment
from tests.repo.tree import ROOT


def test_the_tour_twice(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    for name in ("account.py", "objects_tour.py"):
        text = (ROOT / "man/examples" / name).read_text()
        (tmp_path / name).write_text(text.replace("127.0.0.1:7001", address))
    page = (ROOT / "man/objects.md").read_text()
    shown = re.findall(r"\$ python objects_tour.py\n(.*?)(?=\$ |```)", page, re.DOTALL)
    assert len(shown) == 2
    for expected in shown:
        command = [sys.executable, "objects_tour.py"]
        printed = subprocess.check_output(command, cwd=tmp_path, env=environment(), text=True)
        assert printed == expected
