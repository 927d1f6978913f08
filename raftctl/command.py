"""Declares commands: a function whose signature holds its options and arguments."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final

import click

from raftctl.options import GlobalOption, argument, global_options, option, unknown_variables

__all__ = ["Command", "Group", "argument", "command", "option"]

CONTEXT: Final[dict[str, Any]] = {"max_content_width": 100}

_options_after = cache(partial(global_options, root=False))


class Command(click.Command):
    """A command that also takes the global options."""

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Return the command's own options, then the global ones."""
        return [*super().get_params(ctx), *_options_after()]

    def get_help_option_names(self, ctx: click.Context) -> list[str]:
        """Return the same names for every context, because click caches the help option."""
        return ["-h", "--help"]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and warn of a repeated option that takes only one value."""
        given = list(args)
        rest = super().parse_args(ctx, args)
        if not ctx.resilient_parsing and sum(word.startswith("-") for word in given) > 1:
            order = self.make_parser(ctx).parse_args(given)[2]
            ctx.find_root().obj.warnings += [
                f"{param.opts[-1]} is given {order.count(param)} times; only the last one counts"
                for param in dict.fromkeys(order)
                if order.count(param) > 1 and _takes_one_value(param)
            ]
        return rest

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the command's own options, then the global ones under their own heading."""
        own: list[tuple[str, str]] = []
        shared: list[tuple[str, str]] = []
        params = self.get_params(ctx)
        for param in params:
            # Arguments appear in the usage line and are explained in the help text.
            record = param.get_help_record(ctx) if isinstance(param, click.Option) else None
            if record is not None:
                (shared if isinstance(param, GlobalOption) else own).append(record)
        if own:
            with formatter.section("Options"):
                formatter.write_dl(own)
        if shared and ctx.parent is None:
            with formatter.section("Global options, before or after the command"):
                formatter.write_dl(shared)
        elif shared:
            # Repeating them in full would bury the command's own options.
            names = ", ".join(p.opts[0] for p in params if isinstance(p, GlobalOption))
            with formatter.section("Global options"):
                formatter.write_text(f"{names}; see raftctl --help.")


def _takes_one_value(param: click.Parameter) -> bool:
    # A global option is often repeated on purpose, to override that of a shell alias.
    if not isinstance(param, click.Option) or isinstance(param, GlobalOption):
        return False
    return not (param.multiple or param.is_flag or param.count)


class Group(Command, click.Group):
    """A command that has subcommands."""

    def __init__(self, name: str, help: str, **attrs: Any) -> None:
        attrs.setdefault("context_settings", CONTEXT)
        super().__init__(name, help=help, **attrs)
        self.sections: dict[str, dict[str, str]] = {}
        """The names and summaries of the subcommands, by section heading."""

    def add(self, command: click.Command, section: str = "Commands") -> None:
        """Add a subcommand; the first line of its help becomes its summary."""
        assert command.name is not None
        self.add_command(command)
        summary = inspect.cleandoc(command.help or "").partition("\n")[0]
        self.sections.setdefault(section, {})[command.name] = summary

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for names in self.sections.values() for name in names]

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the subcommand, or suggest similar names."""
        name = args[0]
        found = self.get_command(ctx, name)
        if found is None and not ctx.resilient_parsing:
            import difflib

            close = difflib.get_close_matches(name, self.list_commands(ctx), n=3)
            ask = f" Did you mean {' or '.join(close)}?" if close else ""
            ctx.fail(f"No such command {name!r}.{ask}")
        return name if found else None, found, args[1:]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the subcommands under their headings, then the options."""
        for title, summaries in self.sections.items():
            with formatter.section(title):
                formatter.write_dl(list(summaries.items()))
        super().format_options(ctx, formatter)


def command(
    name: str, group: Group | None = None, section: str = "Commands", **more: Any
) -> Callable[[Callable[..., int | None]], Command]:
    """Make a function a command; its docstring is the help.

    The function is called with a session, and with the values of its own parameters and of ``more``
    as keywords. It returns the exit code, or None for success. Without a group, the command is a
    top-level one.
    """

    def declare(function: Callable[..., int | None]) -> Command:
        _, *parameters = inspect.signature(function).parameters.values()
        declared = {
            each.name: each.default
            for each in parameters
            if each.kind is each.POSITIONAL_OR_KEYWORD
        } | more
        made = Command(
            name,
            callback=partial(_run, function),
            params=[make(param) for param, make in declared.items()],
            help=function.__doc__,
            context_settings=CONTEXT,
        )
        if group is not None:
            group.add(made, section)
        return made

    return declare


def _run(function: Callable[..., int | None], /, **values: Any) -> int | None:
    from raftctl.session import Session

    root = click.get_current_context().find_root()
    root.obj.command = root.invoked_subcommand or ""
    session = Session(root.obj)
    assert isinstance(root.command, Group)
    for text in (*root.obj.warnings, *unknown_variables(root.command.list_commands(root))):
        session.out.warn(text)
    try:
        code = function(session, **values)
        session.warn_of_unused_options()
        return code
    finally:
        session.close()
