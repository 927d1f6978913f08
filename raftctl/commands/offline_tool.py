"""Runs the offline tool for a command, and shows its progress."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from click.core import ParameterSource

from raftctl.launch import Item, run_tool
from raftctl.progress_bar import Bars
from raftctl.session import Session


def run_offline(
    session: Session, verb: str, arguments: Mapping[str, Any], *, item: Item | None = None
) -> dict[str, Any]:
    """Run a verb of ``python -m raftd.offline``, and return its result.

    With ``--id`` on the command line, the tool refuses the data directory of another node.
    """
    settings = session.settings
    if "data_dir" in arguments and settings.sources.get("id") is ParameterSource.COMMANDLINE:
        settings.used.add("id")
        arguments = {"id": settings.id, **arguments}
    with Bars(session.out, verb) as bars:

        def progress(report: Mapping[str, Any]) -> None:
            bars.update(0, report["done"], report["total"], report["note"])

        return run_tool(verb, arguments, item=item, progress=progress)
