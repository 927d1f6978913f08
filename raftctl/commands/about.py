"""``raftctl version``, ``schema`` and ``completion``."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any, Final

import click

from raftctl.command import argument, command, option
from raftctl.errors import CtlError
from raftctl.session import Session


def own_version() -> str:
    from importlib.metadata import PackageNotFoundError, version

    try:
        return version("raftd")
    except PackageNotFoundError:
        return "unknown (not installed)"


@command("version")
def version(session: Session) -> None:
    """Show the versions of raftctl and, if a node answers, of raftd."""
    from raftwire import admin

    data: dict[str, object] = {"raftctl": own_version(), "raftd": None, "protocol": None}
    try:
        reply = session.call(admin.status())
        data["raftd"] = reply.version
        data["protocol"] = {"min": reply.protocol_min, "max": reply.protocol_max}
    except (CtlError, click.UsageError) as error:
        data["error"] = error.message.splitlines()[0]
    session.out.result(data, [f"raftctl {data['raftctl']}", f"raftd   {data['raftd'] or '-'}"])
    if "error" in data:
        session.out.note(str(data["error"]))


SHELLS: Final = ("bash", "zsh", "fish")


@command("completion")
def completion(
    session: Session,
    shell: str = argument("", click.Choice(SHELLS)),
    program: str = option(
        "--for", "Program to complete.", click.Choice(["raftctl", "raftd"]), default="raftctl"
    ),
) -> None:
    """Print the completion script of a shell.

    \b
    bash   eval "$(raftctl completion bash)"
    zsh    raftctl completion zsh > "${fpath[1]}/_raftctl"
    fish   raftctl completion fish > ~/.config/fish/completions/raftctl.fish
    """  # noqa: D301 - click reads the \b
    session.out.binary(script(shell, program).encode())


def script(shell: str, program: str) -> str:
    """Return the completion script of a program (``raftctl`` or ``raftd``) for a shell."""
    from click.shell_completion import get_completion_class

    kind = get_completion_class(shell)
    assert kind is not None
    completer = kind(click.Command(program), {}, program, f"_{program.upper()}_COMPLETE")
    # Not completer.source(): for bash that runs the host's bash to ask for its version.
    text = completer.source_template % completer.source_vars()
    # Click's script for fish would cut `1,2` after the 1: a list of ids is one completion.
    text = text.replace('(string split "," $completion)', '(string split -m 1 "," $completion)')
    return text.strip() + "\n"


@command("schema")
def schema(session: Session, names: tuple[str, ...] = argument("[COMMAND]...")) -> None:
    """Print the JSON Schema of a command's --json answer, or of all commands.

    With -o ndjson, print the schema of one output line instead. Within raftctl/v1 fields are only
    added, so ignore fields that you do not know.
    """
    found = whole()
    if names:
        form = "ndjson" if session.out.format == "ndjson" else "json"
        found = of_command(found, " ".join(names), form)
    session.out.binary(json.dumps(found, indent=2, ensure_ascii=False).encode() + b"\n")


def whole() -> dict[str, Any]:
    """Return the content of schemas.json: ``$defs`` and ``commands``."""
    found: dict[str, Any] = json.loads(
        Path(__file__).parents[1].joinpath("schemas.json").read_text()
    )
    return found


def of_command(everything: dict[str, Any], name: str, form: str) -> dict[str, Any]:
    """Return the schema of a command's answer, with the definitions that it refers to."""
    own = everything["commands"].get(name, {}).get(form)
    if own is None:
        known = ", ".join(n for n, forms in everything["commands"].items() if forms)
        raise CtlError("USAGE", f"{name!r} is not a command that answers in JSON.", hint=known)
    parts: dict[str, Any] = {}
    wanted = references(own)
    while wanted:
        part = wanted.pop()
        if part not in parts:
            parts[part] = everything["$defs"][part]
            wanted += references(parts[part])
    head = {"$schema": everything["$schema"], "title": f"raftctl {name}: {form}"}
    return {**head, **own, "$defs": dict(sorted(parts.items()))}


def references(schema: object) -> list[str]:
    return re.findall(r'"#/\$defs/(\w+)"', json.dumps(schema))
