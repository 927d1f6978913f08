"""Runs the ``console`` blocks of a page in one shell, and compares the output that they show.

Only ports and the directory of the admin sockets are replaced, so that tests do not disturb each
other or a real node.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from raftctl.ports import free_port
from tests.harness.processes import environment

PRELUDE = """
exec 2>&1
raftd() {{
  [[ "$*" =~ --id\\ ([0-9]+) ]]
  exec {python} -m raftd --admin-socket {folder}/${{BASH_REMATCH[1]}}.sock "$@"
}}
raftctl() {{
  local socket={folder}/${{RAFTCTL_ID:-1}}.sock
  if [ "$1" = --id ]; then socket={folder}/$2.sock; shift 2; fi
  env -u RAFTCTL_ID {python} -m raftctl --socket $socket --timeout 60s "$@"
}}
"""
END = "end of command, status"

VARYING = re.compile(r"(index|revision|token|term|leader)([ =])\d+|@\d+")
"""Numbers that differ from run to run."""


class Step(NamedTuple):
    command: str
    output: list[str]


def steps(markdown: str) -> Iterator[Step]:
    """Yield each ``$`` command of the console blocks with the lines that follow it."""
    for block in re.findall(r"^```console\n(.*?)^```$", markdown, re.MULTILINE | re.DOTALL):
        for text in re.split(r"^\$ ", block.replace("\\\n", ""), flags=re.MULTILINE)[1:]:
            command, *output = text.splitlines()
            yield Step(command, output)


def shows(expected: list[str], printed: str) -> bool:
    """Return whether the expected lines were printed, in order; ``...`` stands for any text."""

    def normal(line: str) -> str:
        return " ".join(VARYING.sub(r"\1\2N", line).split())

    lines = map(normal, printed.splitlines())
    patterns = [".*".join(map(re.escape, normal(line).split("..."))) for line in expected]
    return all(any(re.fullmatch(p, line) for line in lines) for p in patterns if p != ".*")


class Shell:
    """One bash, whose variables and background jobs last from command to command."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ports = defaultdict(free_port)
        self.process = subprocess.Popen(
            ["bash"],
            cwd=folder,
            env=environment() | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.process.stdin.write(PRELUDE.format(python=sys.executable, folder=folder))

    def here(self, text: str) -> str:
        """Replace the ports of a text by free ones."""
        return re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(self.ports[port[0]]), text)

    def run(self, command: str) -> tuple[int, str]:
        """Return the exit status and the output of a command."""
        self.process.stdin.write(f'{{ {self.here(command)}\n}} </dev/null; echo "{END} $?"\n')
        self.process.stdin.flush()
        printed = ""
        for line in self.process.stdout:
            before, found, status = line.partition(END)
            printed += before
            if found:
                return int(status), printed
        raise AssertionError(f"the shell ended in {command}\n{printed}")

    def follow(self, markdown: str) -> None:
        """Run a page's commands. Each must succeed, unless its comment names an exit code."""
        for command, output in steps(markdown):
            status, printed = self.run(command)
            named = re.search(r"# .*exit code (\d+)", command)
            report = f"$ {command}\n{printed}"
            assert status == (int(named[1]) if named else 0), report
            assert shows([self.here(line) for line in output], printed), report


@contextmanager
def shell(folder: Path) -> Iterator[Shell]:
    """Yield a shell; afterwards, kill it and all that it has started."""
    made = Shell(folder)
    try:
        yield made
    finally:
        with suppress(ProcessLookupError):
            os.killpg(made.process.pid, signal.SIGKILL)
        made.process.communicate()
