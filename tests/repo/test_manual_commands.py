"""Every raftctl and raftd command line in the documents is accepted by the real parser."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

import click
import pytest

from man.tools import pages
from man.tools.text import parse
from raftctl.cli import cli
from raftctl.options import Settings
from raftd.cli import main as raftd_command

COMMAND = re.compile(r"(?:^\s*(?:\$ )?|\$\(|&& |\| )((?:raftctl|raftd) (?=[a-z-]).*)")
END_OF_COMMAND = re.compile(r"\s+(?:#|\|\|?|&&?|2?>\S*|<\S*)(?:\s|$)|\)\"?$|;\s")


def check(line: str, *, complete: bool = True) -> None:
    """Parse a command line without running it; raise ``click.UsageError`` if it is wrong.

    An incomplete line, as in running text, may end before a subcommand or an option's value.
    """
    program, *rest = shlex.split(line)
    command = cli if program == "raftctl" else raftd_command
    context = click.Context(command, info_name=program, obj=Settings(), **command.context_settings)
    while True:
        try:
            values, rest, _ = command.make_parser(context).parse_args(rest)
        except click.BadOptionUsage, click.BadArgumentUsage:
            if complete:
                raise
            return
        if not isinstance(command, click.Group):
            break
        if not rest or not rest[0].islower():
            if complete and not (rest or values.keys() & {"help", "version"}):
                raise click.UsageError("a subcommand is missing")
            return
        name = rest.pop(0)
        command = command.get_command(context, name)
        if command is None:
            raise click.UsageError(f"there is no command {name}")
        context = click.Context(command, context, name, **command.context_settings)
    if complete and rest:
        raise click.UsageError(f"unexpected arguments {rest}")


def command_lines(markdown: str) -> Iterator[tuple[str, bool]]:
    """Yield the command lines of a page, each with whether it is in a code block."""
    for node in parse(markdown).walk():
        if node.type == "code_inline" and re.match(r"(raftctl|raftd) [a-z-]", node.content):
            yield END_OF_COMMAND.split(node.content)[0], False
        elif node.type == "fence" and node.info in ("", "sh", "console"):
            for line in node.content.replace("\\\n", " ").splitlines():
                is_output = node.info == "console" and not line.startswith("$ ")
                if not is_output and (found := COMMAND.search(line)):
                    yield END_OF_COMMAND.split(found[1])[0], True


@pytest.mark.parametrize("page", pages.pages(), ids=lambda page: page.name)
def test_command_lines_are_valid(page):
    wrong = []
    for line, complete in command_lines(page.read_text()):
        try:
            check(line, complete=complete)
        except (click.UsageError, ValueError) as error:
            wrong.append(f"{line}: {error}")
    assert wrong == []


@pytest.mark.parametrize(
    "line",
    [
        "raftd --no-such-flag 7",
        "raftd --id",
        "raftd --id 1 extra",
        "raftctl --no-such-flag status",
        "raftctl status --no-such-flag",
        "raftctl status extra",
        "raftctl member",
        "raftctl member no-such-command",
        "raftctl kv put key value --no-such-flag",
    ],
)
def test_wrong_command_lines_are_found(line):
    with pytest.raises(click.UsageError):
        check(line)


def test_command_lines_are_extracted():
    page = (
        "Use `raftctl status`.\n\n```sh\nL=$(raftctl lease grant 30s)\n"
        "raftd --id 1 \\\n--peers $P & # first\n```\n\n"
        "```console\n$ raftctl top\nraftd is up\n```\n"
    )
    assert list(command_lines(page)) == [
        ("raftctl status", False),
        ("raftctl lease grant 30s", True),
        ("raftd --id 1  --peers $P", True),
        ("raftctl top", True),
    ]
