"""The modules that raftctl loads, as `raftctl status` is called in loops and prompts."""

from __future__ import annotations

import subprocess
import sys

import pytest

from raftwire.proto.admin_pb2 import Response
from tests.cli import fake
from tests.cli.fake import FakeNode
from tests.harness.processes import environment


def loaded(code: str, *args: str) -> set[str]:
    """Run Python code in a new process; return the modules that it has loaded."""
    done = subprocess.run(
        [sys.executable, "-c", f"{code}\nprint('\\n'.join(sys.modules), file=sys.stderr)", *args],
        env=environment(),
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )
    return set(done.stderr.split())


RUN = """
import sys
from raftctl.__main__ import main
try:
    main()
except SystemExit:
    pass
"""


@pytest.mark.sample(1)
@pytest.mark.parametrize("format_", ["table", "json"])
def test_status_loads_little_beyond_click(format_: str) -> None:
    """Most of a start is spent on loading modules."""
    needed = loaded("import sys, click")
    with FakeNode() as node:
        node.answer("status", Response(status=fake.status()))
        found = loaded(RUN, "--socket", node.socket, "status", "--output", format_)
    assert "raftctl.commands.status" in found
    more = found - needed
    assert len([name for name in more if name.startswith("raft")]) <= 40, sorted(more)
    assert len([name for name in more if not name.startswith("raft")]) <= 43, sorted(more)


def test_help_loads_no_subcommand_and_no_protobuf() -> None:
    found = loaded(RUN, "--help")
    assert not any(name.startswith(("raftctl.commands.", "google._upb")) for name in found)
