"""The example client and the bytes of raftd-admin(7), run against real nodes."""

from __future__ import annotations

import re
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftwire.errors import Code
from raftwire.frame import encode_frame
from raftwire.proto.admin_pb2 import Outcome, Request, Response
from tests.harness.processes import Cluster, environment, running_cluster
from tests.repo.tree import ROOT

SOURCES = ROOT / "man" / "examples"


@pytest.fixture(scope="module")
def logs() -> Iterator[Cluster]:
    with running_cluster(3) as cluster:
        yield cluster


def run(
    program: str, *args: object, python: tuple[str, ...] = (), **variables: str
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *python, SOURCES / program, *map(str, args)],
        env=environment() | variables,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def frames_in_the_manual() -> list[bytes]:
    """Return the frames of the section Bytes, which has hexadecimal on the left."""
    page = (ROOT / "man" / "raftd-admin.7.md").read_text()
    section = page.partition("## Bytes\n")[2].partition("\n#")[0]
    blocks = re.findall(r"```text\n(.*?)```", section, re.DOTALL)
    return [bytes.fromhex("".join(map(_hex, block.splitlines()))) for block in blocks]


def _hex(line: str) -> str:
    found = re.match(r" *((?:[0-9a-f]{2} )*[0-9a-f]{2})(?:  |$)", line)
    assert found, line
    return found[1]


def test_the_bytes_are_those_of_the_encoder() -> None:
    ask = Request(id=1, deadline_ms=5000)
    ask.propose.data, ask.propose.key = b"hello", "k"
    answer = Response(id=1, node=2, leader=1, term=7)
    answer.propose.index, answer.propose.term, answer.propose.outcome = 1042, 7, Outcome.APPLIED
    facts = Code.NO_LEADER.facts
    refusal = Response(id=1, node=2, term=7)
    refusal.error.code, refusal.error.outcome = Code.NO_LEADER, Outcome.NOT_APPLIED
    refusal.error.retryable, refusal.error.retry_after_ms = facts.retryable, facts.retry_after_ms
    expected = [encode_frame(one.SerializeToString()) for one in (ask, answer, refusal)]
    assert frames_in_the_manual() == expected


def test_a_client_with_sockets_and_generated_code_alone(logs: Cluster, tmp_path: Path) -> None:
    protoc = (sys.executable, "-m", "grpc_tools.protoc")
    subprocess.run(
        [*protoc, "-I", ".", f"--python_out={tmp_path}", "raftwire/proto/admin.proto"],
        cwd=ROOT / "common",
        check=True,
    )
    # Without site, only protobuf is found, not this project's own packages.
    path = f"{tmp_path}:{sysconfig.get_path('purelib')}"
    node = logs[logs.follower()]
    answers = []
    for _ in range(2):
        ran = run(
            "admin_protocol.py", node.socket, "hello", "world", python=("-S",), PYTHONPATH=path
        )
        assert ran.returncode == 0, ran.stderr
        first, *entries = ran.stdout.splitlines()
        assert first.startswith(f"node {node.id}, raftd ")
        assert [line.split()[1] for line in entries][:2] == ["hello", "world"]
        answers.append(entries[:2])
    # Its keys are the same, so the second run gets the indexes of the first.
    assert answers[0] == answers[1]
