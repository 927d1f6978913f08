"""The commands of raftctl, for tests that try each of them."""

import click

from raftctl.cli import cli


def leaves(command=cli, path=()):
    """Yield the words and the object of each command that is no group."""
    if not isinstance(command, click.Group):
        yield path, command
        return
    context = click.Context(command)
    for name in command.list_commands(context):
        yield from leaves(command.get_command(context, name), (*path, name))
