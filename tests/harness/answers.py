"""Checks the output of raftctl in tests against the published JSON schema of its command.

Unknown and missing keys fail the test, because scripts depend on them.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import cache
from typing import Any

import click
import jsonschema

from raftctl.cli import _format_of, cli
from raftctl.command import Group
from raftctl.commands.about import of_command, whole
from raftctl.errors import CtlError
from raftctl.options import Settings
from raftwire.limits import NUMBER_MAX


def check(args: Sequence[str], out: str) -> None:
    """Raise AssertionError if the output of raftctl does not match its schema.

    Args:
        args: The arguments of raftctl.
        out: Its standard output. Formats other than JSON are not checked.
    """
    name, form = what(args)
    validator = _validator(name, form) if form in ("json", "ndjson") else None
    if validator is None:
        return
    for line in out.splitlines():
        error = jsonschema.exceptions.best_match(
            validator.iter_errors(json.loads(line, parse_int=_exact))
        )
        assert error is None, f"raftctl {name} ({form}): {error.json_path}: {error.message}\n{line}"


def _exact(digits: str) -> int:
    assert int(digits) <= NUMBER_MAX, f"{digits} loses digits in languages without large integers"
    return int(digits)


def unparsed(context: click.Context) -> list[str]:
    """Return the arguments that a group leaves to its command."""
    known = vars(context)  # click 8.2 has renamed it.
    return [*known.get("_protected_args", known.get("protected_args")), *context.args]


def what(args: Sequence[str]) -> tuple[str, str]:
    """Return the command's path, ``log show``, and the output format, parsed by click."""
    settings = Settings()
    command: click.Command = cli
    context = cli.make_context("raftctl", list(args), obj=settings, resilient_parsing=True)
    names: list[str] = []
    while isinstance(command, Group):
        rest = unparsed(context)
        if not rest or (found := command.get_command(context, rest[0])) is None:
            # There is no such command. raftctl guesses the format in the same way.
            return " ".join(names), _format_of(args)
        names.append(rest[0])
        command = found
        context = found.make_context(rest[0], rest[1:], parent=context, resilient_parsing=True)
    return " ".join(names), settings.output


@cache
def _validator(name: str, form: str) -> Any:
    everything = _schemas()
    try:
        schema = of_command(everything, name, form)
    except CtlError:
        if name in everything["commands"]:
            return None
        schema = {**everything["$defs"]["Failure"], "$defs": everything["$defs"]}
    kind = jsonschema.validators.validator_for(schema)
    return kind(schema)


@cache
def _schemas() -> dict[str, Any]:
    return whole()
