"""Types of arguments, and the position and precedence of global options."""

from __future__ import annotations

import click
import pytest

from raftctl.cli import cli
from raftctl.options import ADDRESSES, INTERVAL, NODE_IDS, Settings
from tests.harness.answers import unparsed


@pytest.mark.parametrize(("text", "ids"), [("1,2,3", (1, 2, 3)), ("7", (7,)), ("", ()), ("-", ())])
def test_lists_of_ids(text: str, ids: tuple[int, ...]) -> None:
    assert NODE_IDS(text) == ids


def test_addresses() -> None:
    found = ADDRESSES("4=10.0.0.4:7001,5=[fd00::5]:7001")
    assert found == {4: "10.0.0.4:7001", 5: "[fd00::5]:7001"}


@pytest.mark.parametrize(
    ("kind", "text"),
    [(NODE_IDS, "1,1"), (NODE_IDS, "1,,2"), (ADDRESSES, "1=h:1,1=h:2"), (ADDRESSES, "h:1"),
     (INTERVAL, "0s")],
)  # fmt: skip
def test_invalid_input_is_refused(kind: click.ParamType[object], text: str) -> None:
    with pytest.raises(click.BadParameter):
        kind(text)


def parsed(*args: str, **environment: str) -> Settings:
    """Return the settings of a command line without running the command."""
    settings = Settings()
    with pytest.MonkeyPatch.context() as patch:
        for name, value in environment.items():
            patch.setenv(name, value)
        ctx = cli.make_context("raftctl", list(args), obj=settings)
        with ctx:
            _, command, rest = cli.resolve_command(ctx, unparsed(ctx))
            assert command is not None
            command.make_context("command", rest, parent=ctx)
    return settings


def test_global_options_may_follow_the_command() -> None:
    before = parsed("-s", "/a", "--json", "--timeout", "2s", "status")
    after = parsed("status", "-s", "/a", "--json", "--timeout", "2s")
    assert before.sockets == after.sockets == ("/a",)
    assert before.output == after.output == "json"
    assert before.timeout == after.timeout == 2.0


def test_the_last_one_wins() -> None:
    assert parsed("--json", "status", "-o", "plain").output == "plain"
    assert parsed("-s", "/a", "status", "-s", "/b", "-s", "/c").sockets == ("/b", "/c")


def test_a_flag_wins_over_the_environment() -> None:
    assert parsed("status", RAFTCTL_OUTPUT="json").output == "json"
    assert parsed("-o", "plain", "status", RAFTCTL_OUTPUT="json").output == "plain"
    assert parsed("status", "-o", "plain", RAFTCTL_OUTPUT="json").output == "plain"
    assert parsed("status", RAFTCTL_SOCKET="/env").sockets == ("/env",)
    assert parsed("-s", "/flag", "status", RAFTCTL_SOCKET="/env").sockets == ("/flag",)
    assert parsed("status", RAFTCTL_TIMEOUT="1m").timeout == 60.0


def test_socket_and_id_exclude_each_other() -> None:
    with pytest.raises(click.UsageError):
        parsed("-s", "/a", "status", "--id", "2")


def test_id_as_a_flag_wins_over_a_socket_in_the_environment() -> None:
    settings = parsed("status", "--id", "2", RAFTCTL_SOCKET="/env")
    assert (settings.sockets, settings.id) == ((), 2)
    settings = parsed("--id", "2", "status", RAFTCTL_SOCKET="/env")
    assert (settings.sockets, settings.id) == ((), 2)
