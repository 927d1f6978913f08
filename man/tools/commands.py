"""Commands and options, generated from the declarations of raftctl and raftd."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator

import click

from man.tools.tables import default_of
from man.tools.text import MAN, PageError, code, fence, heading, prose, table
from raftctl.cli import cli
from raftctl.command import Group
from raftctl.errors import EXIT_MEANINGS
from raftctl.options import GlobalOption
from raftd.cli import GroupedCommand, main as raftd_command
from raftd.config.options import OPTIONS


def find(*path: str) -> click.Command:
    """Return the command with these words, such as ``raftctl kv put``."""
    command = {"raftctl": cli, "raftd": raftd_command}.get(path[0])
    for name in path[1:]:
        if not isinstance(command, click.Group):
            command = None
            break
        command = command.get_command(click.Context(command), name)
    if command is None:
        raise PageError(f"there is no command {' '.join(path)}")
    return command


def description(_level: int, *path: str) -> Iterator[str]:
    """Yield the help text of a command or group."""
    for block in re.split(r"\n\s*\n", inspect.cleandoc(find(*path).help or "")):
        if "\b" in block:  # click's mark for a block that is not rewrapped.
            yield fence(textwrap.dedent(block.partition("\b")[2]).strip("\n"))
        else:
            yield prose(block)


def options(level: int, *path: str) -> Iterator[str]:
    """Yield the table of a command's options; for raftctl itself, of the global ones."""
    command = find(*path)
    context = click.Context(command, **command.context_settings)
    if isinstance(command, GroupedCommand):
        for subject, params in command.groups(context).items():
            yield heading(level, subject)
            yield from _option_table(params, context)
    else:
        params = command.get_params(context) if len(path) == 1 else command.params
        yield from _option_table(params, context)


def _option_table(params: list[click.Parameter], context: click.Context) -> Iterator[str]:
    rows = [
        (_option_names(param, context), _option_text(param, context))
        for param in params
        if isinstance(param, click.Option) and not param.hidden
    ]
    if rows:
        yield table(("Option", "Meaning"), rows)


def _option_names(option: click.Option, context: click.Context) -> str:
    names = [*option.opts, *option.secondary_opts]
    if not (option.is_flag or option.count):
        # The choices are listed in the text.
        is_choice = isinstance(option.type, click.Choice)
        names[-1] += " " + (
            option.metavar or ("WORD" if is_choice else option.make_metavar(context))
        )
    return ", ".join(map(code, names))


def _option_text(option: click.Option, context: click.Context) -> str:
    # raftd's help ends with the option's default, its variable and its key in the settings file.
    text, *names = re.split(r"\s*(?:\[default: [^]]+\]\s*)?\[(RAFTD_[^]]+)\]$", option.help or "")
    parts = [prose(re.sub(r"\[default: ([^]]+)\]", r"Default: \1.", text))]
    if option.required:
        parts.append("Required.")
    if isinstance(option.type, click.Choice):
        parts.append(f"One of {', '.join(map(code, option.type.choices))}.")
    if default := option.get_help_extra(context).get("default"):
        parts.append(f"Default: {code(default.strip('()'))}.")
    if names:
        setting = next((each for each in OPTIONS if f"--{each.flag_name}" in option.opts), None)
        if setting and "Default" not in text and (default := default_of(setting)):
            parts.append(f"Default: {default}.")
        parts.append(f"[{'; '.join(map(code, names[0].split('; ')))}]")
    if isinstance(option, GlobalOption) and option.envvar:
        parts.append(f"Environment: {code(option.envvar)}.")
    return " ".join(parts)


def commands(level: int, *path: str) -> Iterator[str]:
    """Yield the reference of a command, or of all commands of a group.

    Groups below it are left out if they have a page of their own.
    """
    command = find(*path)
    if not isinstance(command, Group):
        yield from _command(level, path)
        return
    for title, names in command.sections.items():
        paths = [(*path, name) for name in names if not _page_of(*path, name)]
        if paths and len(command.sections) > 1:
            yield heading(level, prose(title))
        for each in paths:
            yield from commands(level + (len(command.sections) > 1), *each)


def _command(level: int, path: tuple[str, ...]) -> Iterator[str]:
    command = find(*path)
    context = click.Context(command, **command.context_settings)
    usage = [*path]
    if any(isinstance(param, click.Option) for param in command.params):
        usage.append("[OPTIONS]")
    usage += [p.make_metavar(context) for p in command.params if isinstance(p, click.Argument)]
    yield heading(level, " ".join(path))
    yield code(" ".join(usage))
    yield from description(level, *path)
    yield from options(level, *path)


def _page_of(*path: str) -> str | None:
    name = "-".join(path)
    return name if (MAN / f"{name}.1.md").exists() else None


def groups(_level: int) -> Iterator[str]:
    """Yield the table of raftctl's commands that have a page of their own."""
    rows = [
        (f"[{page}(1)]({page}.1.md)", prose(summary))
        for summaries in cli.sections.values()
        for name, summary in summaries.items()
        if (page := _page_of("raftctl", name))
    ]
    yield table(("Page", "Purpose"), rows)


def environment(_level: int) -> Iterator[str]:
    """Yield the table of raftctl's environment variables."""
    rows = [
        (code(param.envvar), f"The same as {code(param.opts[-1])}.")
        for param in cli.get_params(click.Context(cli, **cli.context_settings))
        if isinstance(param, GlobalOption) and param.envvar
    ]
    yield table(("Variable", "Meaning"), [*rows, ("`NO_COLOR`", "When set, text is not styled.")])


def exit_codes(_level: int) -> Iterator[str]:
    """Yield the table of raftctl's exit codes."""
    rows = [(str(int(number)), prose(meaning)) for number, meaning in EXIT_MEANINGS.items()]
    yield table(("Code", "Meaning"), rows)
