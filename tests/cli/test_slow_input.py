"""Proposals from a source that pauses, such as ``tail -f``."""

from __future__ import annotations

import json
import select
import subprocess
import sys

import pytest

from raftwire import Client
from raftwire._transport import _pipeline
from raftwire.proto.admin_pb2 import ProposeReply, Response
from tests.cli.fake import FakeNode
from tests.harness.processes import DEADLINE, environment

APPLIED = Response(propose=ProposeReply(index=9, term=7, outcome="APPLIED"))


@pytest.mark.sample(1)
@pytest.mark.parametrize("options", [[], ["--text"]])
def test_a_line_is_proposed_without_waiting_for_more(node: FakeNode, options: list[str]) -> None:
    node.answer("propose", APPLIED)
    line = f"-s {node.socket} propose --stdin-lines --idempotency-key k -o ndjson --timeout 60s"
    with subprocess.Popen(
        [sys.executable, "-m", "raftctl", *line.split(), *options],
        env=environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    ) as process:
        for position, chunk in enumerate((b"one\ntw", b"o\n")):
            process.stdin.write(chunk)
            assert select.select([process.stdout], [], [], DEADLINE)[0]
            answer = json.loads(process.stdout.readline())
            assert (answer["position"], answer["key"]) == (position, f"k/{position + 1}")
        process.communicate(b"three")
    assert process.returncode == 0
    proposed = [request.propose.data for request in node.requests if request.HasField("propose")]
    assert proposed == [b"one", b"two", b"three"]


def test_the_wait_for_the_source_is_not_part_of_the_timeout(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.answer("propose", APPLIED)
    clock = _pipeline.monotonic

    def slow():
        monkeypatch.setattr(_pipeline, "monotonic", lambda: clock() - 3600)
        yield b"one"
        monkeypatch.setattr(_pipeline, "monotonic", clock)
        yield b"two"

    with Client(node.socket, timeout=600) as client:
        assert [each.error for each in client.propose_many(slow())] == [None, None]
    assert all(each.deadline_ms > 1 for each in node.requests if each.HasField("propose"))
