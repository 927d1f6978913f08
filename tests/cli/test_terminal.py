"""raftctl on a terminal: styles, redrawing, confirmations and progress bars."""

from __future__ import annotations

import re
import signal
import sys
import threading

import pexpect  # type: ignore[import-untyped]
import pytest

from raftwire.proto.admin_pb2 import MemberStatusReply, ProgressRow, Request, Response
from tests.cli import fake
from tests.cli.fake import FakeNode, changed, config
from tests.harness.processes import environment


def terminal(node: FakeNode, *args: str, **variables: str) -> pexpect.spawn[str]:
    return pexpect.spawn(
        sys.executable,
        ["-m", "raftctl", "-s", node.socket, *args],
        env=environment() | {"TERM": "xterm"} | variables,
        encoding="utf-8",
        timeout=20,
        dimensions=(40, 160),
    )


@pytest.fixture(autouse=True)
def _answers(node: FakeNode) -> None:
    node.answer("status", Response(status=fake.status()))


def test_styles_do_not_change_the_text(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    child = terminal(node, "status")
    child.expect(pexpect.EOF)
    styled = str(child.before)
    assert "\x1b[1mnode 2\x1b[0m" in styled
    child = terminal(node, "status", NO_COLOR="1")
    child.expect(pexpect.EOF)
    plain = str(child.before)
    assert "\x1b" not in plain
    assert re.sub(r"\x1b\[[0-9;]*m", "", styled) == plain


def test_watch_redraws_in_place_until_ctrl_c(node: FakeNode) -> None:
    child = terminal(node, "status", "-w", "100ms")
    for _ in range(3):
        child.expect_exact("\x1b[H\x1b[2J")
        child.expect_exact("DEGRADED")
    child.sendintr()
    child.expect(pexpect.EOF)
    child.close()
    assert child.signalstatus == signal.SIGINT
    assert "Traceback" not in str(child.before)


def test_a_watch_continues_when_its_node_restarts(node: FakeNode) -> None:
    child = terminal(node, "status", "-w", "100ms")
    child.expect_exact("DEGRADED")
    node.answer("status", lambda request: None)
    child.expect_exact("error")
    node.answer("status", Response(status=fake.status()))
    child.expect_exact("DEGRADED")
    child.sendintr()
    child.expect(pexpect.EOF)
    child.close()


@pytest.mark.sample(1)
@pytest.mark.parametrize(("answer", "code", "asked"), [("y", 0, 2), ("n", 2, 1), ("", 2, 1)])
def test_an_irreversible_change_is_confirmed(
    node: FakeNode, answer: str, code: int, asked: int
) -> None:
    node.answer("member_change", changed(config(1, 2, index=981)))
    child = terminal(node, "member", "remove", "3")
    child.expect_exact("[y/N]")
    child.sendline(answer)
    child.expect(pexpect.EOF)
    child.close()
    assert child.exitstatus == code
    assert node.bodies().count("member_change") == asked


@pytest.mark.sample(1)
@pytest.mark.parametrize("interrupted", [False, True])
def test_a_bar_while_members_catch_up(node: FakeNode, interrupted: bool) -> None:
    caught_up = threading.Event()

    def change(request: Request) -> Response:
        if not request.member_change.dry_run:
            caught_up.wait(20)
        return changed(config(1, 2, 3, 4, index=981))

    row = ProgressRow(id=5, matched=300, lag=700)
    waits = MemberStatusReply(waits_for={5: "is 700 entries behind"}, catching_up=[row])
    node.answer("member_change", change)
    node.answer("member_status", Response(member_status=waits))
    child = terminal(node, "member", "change", "--voters", "1,2,3,4")
    child.expect_exact("catching up: node 5")
    child.expect_exact("300/1000")
    if interrupted:
        child.sendintr()
        child.expect_exact("continues the change without this command")
    caught_up.set()
    if not interrupted:
        child.expect_exact("DONE at index 981")
    child.expect(pexpect.EOF)
    child.close()
    assert child.signalstatus == (signal.SIGINT if interrupted else None)
