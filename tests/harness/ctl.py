"""raftctl run inside the process of the test, with its three streams as pipes."""

from __future__ import annotations

import contextlib
import io
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from raftctl.cli import run
from tests.harness import answers, forking
from tests.harness.processes import Node, environment


@dataclass
class Ran:
    """How a run of raftctl ended."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        """The standard output, as JSON."""
        return json.loads(self.out)

    @property
    def data(self) -> Any:
        """The answer inside the envelope."""
        return self.json["data"]


def run_ctl(*args: str, stdin: bytes = b"", forks: bool = True) -> Ran:
    """Run raftctl with a clean environment; its JSON must match the schema of its command.

    Without ``forks`` the offline tool gets a new interpreter, which has imported nothing yet.
    """
    out = io.TextIOWrapper(io.BytesIO(), "utf-8")
    err = io.TextIOWrapper(io.BytesIO(), "utf-8", "backslashreplace")
    before, variables = sys.stdin, environment()
    start = forking.ForkedTool if forks else partial(subprocess.Popen, env=variables)
    sys.stdin = io.TextIOWrapper(io.BytesIO(stdin), "utf-8")
    try:
        with (
            # Replaced, not changed: setenv crashes a thread of grpcio that is in getenv.
            patch.object(os, "environ", variables),
            patch("raftctl.launch.subprocess", SimpleNamespace(Popen=start, PIPE=subprocess.PIPE)),
            contextlib.redirect_stdout(out),
            contextlib.redirect_stderr(err),
        ):
            code = run(args)
            out.flush()
            err.flush()
    finally:
        sys.stdin = before
    texts = []
    for stream in (out, err):
        raw = stream.buffer
        assert isinstance(raw, io.BytesIO)
        texts.append(raw.getvalue().decode(errors="surrogateescape"))
    answers.check(args, texts[0])
    return Ran(int(code), texts[0], texts[1])


def on(node: Node, *args: str, stdin: bytes = b"") -> Ran:
    """Run raftctl on a node."""
    return run_ctl("-s", str(node.socket), *args, stdin=stdin)


def raftctl(*args: str | Path, node: Node | None = None, expect: int = 0) -> Any:
    """Run raftctl --json, require this exit status, and return the answer or the error."""
    where = ["-s", str(node.socket)] if node is not None else []
    ran = run_ctl(*where, "--json", "--timeout", "60s", *map(str, args))
    assert ran.code == expect, ran.out + ran.err
    return ran.json["data" if expect == 0 else "error"]
