"""Starts other programs of this installation: raftd, the guard and the offline tool.

raftctl itself loads no database. The offline tool is a separate process that speaks JSON.
"""

from __future__ import annotations

import contextlib
import json
import shlex
import subprocess
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final

from raftctl.errors import CtlError, ExitCode

Item = Callable[[Mapping[str, Any]], None]

_HINTS: Final = {
    "LOCKED": "stop that raftd first; some commands also work on a running node with --read-only",
    "READ_ONLY": "`offline info`, `check` and `log dump` work there with --read-only",
}


def command_line(module: str, *arguments: str) -> list[str]:
    """Return the command line that runs a module of this installation, ``raftd`` for example.

    ``-P`` keeps the working directory off the import path. Without it, a file ``json.py`` in a
    directory such as /tmp would run with the rights of the user who calls raftctl there.
    """
    return [sys.executable, "-P", "-m", module, *arguments]


def start_line(node_id: int, data_dir: str, peers: Mapping[int, str]) -> str:
    """Return the command that starts a node on data that the tool has made."""
    if data_dir == f"/var/lib/raftd/{node_id}/data":
        return f"systemctl start raftd@{node_id}"
    listed = ",".join(f"{node}={peers[node]}" for node in sorted(peers))
    return f"raftd --id {node_id} --data-dir {shlex.quote(data_dir)} --peers {listed}"


def run_tool(
    verb: str,
    arguments: Mapping[str, Any],
    *,
    item: Item | None = None,
    progress: Item | None = None,
) -> dict[str, Any]:
    """Run the tool and return its result.

    ``item`` is called with each item of a list, and ``progress`` with each progress report.
    """
    process = subprocess.Popen(  # noqa: S603  (our own module)
        command_line("raftd.offline.__main__", verb),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        encoding="utf-8",
    )
    assert process.stdin is not None
    assert process.stdout is not None
    found: dict[str, Any] = {}
    try:
        with contextlib.suppress(BrokenPipeError):  # It ended early; its status says why.
            process.stdin.write(json.dumps(arguments))
            process.stdin.close()
        for line in process.stdout:
            message = json.loads(line)
            if "item" in message and item is not None:
                item(message["item"])
            elif "progress" in message and progress is not None:
                progress(message["progress"])
            elif "result" in message or "error" in message:
                found = message
        status = process.wait()
    finally:
        # Interrupted, or standard output was closed.
        if process.poll() is None:
            process.terminate()
            process.wait()
        process.stdout.close()
    if "result" in found:
        result: dict[str, Any] = found["result"]
        return result
    if "error" not in found:
        raise CtlError(
            "INTERNAL",
            f"raftd.offline exited with {status} without an answer; is raftd installed here?",
            hint="",
            outcome="unknown",
        )
    code = found["error"]["code"]
    refused = CtlError(code, found["error"]["message"], hint=_HINTS.get(code, ""))
    refused.exit_code = ExitCode(status) if status in list(ExitCode) else ExitCode.FAILED
    raise refused
