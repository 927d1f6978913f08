"""``raftctl config``, ``loglevel`` and ``reload``: the settings of a running node."""

from __future__ import annotations

import contextlib
from typing import Final

import click

from raftctl.command import Group, argument, command, option
from raftctl.errors import CtlError
from raftctl.options import INTERVAL
from raftctl.output import Styled
from raftctl.session import Session
from raftwire import admin
from raftwire.message_json import to_dict

LEVELS: Final = ("debug", "info", "warning", "error", "critical")

config = Group(
    "config",
    """Show the settings of a running node.

    They come from flags, the environment and a file. `raftd --check-config` checks them before a
    start; `raftctl reload` makes a running node read them again.
    """,
)


@command("show", config)
def show(
    session: Session,
    origin: bool = option("--origin", "Also show where each comes from."),
    diff_default: bool = option("--diff-default", "Only settings that differ from their default."),
    keys: tuple[str, ...] = argument("[KEY]..."),
) -> None:
    """Show the current settings, all or those whose key starts with KEY.

    A settings file that has changed since takes effect with a reload or a restart. Where the
    cluster uses another value than this node's settings, it is shown, with the origin "cluster".
    """
    reply = session.call(admin.config())
    items = [
        item
        for item in reply.items
        if (not keys or item.key.startswith(keys))
        and (not diff_default or item.value != item.default_value)
    ]
    out = session.out
    for key in keys:
        if not any(item.key.startswith(key) for item in reply.items):
            out.warn(f"no setting starts with {key!r}; keys are written as in raft.heartbeat")

    def human() -> None:
        rows = []
        for item in items:
            changed = item.value != item.default_value
            cells = [item.key, Styled(item.value or "-", "bold" if changed else "")]
            if origin:
                cells += [item.origin, "reload" if item.reloadable else "restart"]
            rows.append(cells)
        headers = ["KEY", "VALUE", "ORIGIN", "CHANGED BY"] if origin else ["KEY", "VALUE"]
        out.table(headers, rows)

    changes = sorted(reply.next_values.items())
    data = {
        "items": [to_dict(item) for item in items],
        "next_values": {key: value for key, value in changes if not keys or key.startswith(keys)},
    }
    out.result(data, human, rows="items")


loglevel = Group("loglevel", "Show or change the log level of a running node.")


@command("get", loglevel)
def get(session: Session) -> None:
    """Show the log level of the node."""
    reply = session.call(admin.loglevel())
    session.out.result(reply, reply.level)


@command("set", loglevel)
def set_(
    session: Session,
    level: str = argument("", click.Choice(LEVELS)),
    for_: float | None = option(
        "--for TIME", "Return to the configured level after this time.", INTERVAL
    ),
) -> None:
    """Make the node log messages of LEVEL and above.

    Without --for this lasts until a reload or a restart.
    """
    reply = session.call(admin.loglevel(level, max(1, int(for_ * 1000)) if for_ else 0))
    until = f" for {for_:g}s" if for_ else ""
    session.out.result(reply, f"{reply.previous} -> {reply.level}{until}")


@command("reload")
def reload(session: Session) -> None:
    """Reload the node's settings file and TLS files.

    The same as SIGHUP, but it prints which settings have changed and which need a restart. If a
    setting is wrong, nothing changes.
    """
    reply = session.call(admin.reload())
    human = ["changed settings: " + (", ".join(reply.changed) or "none")]
    if reply.needs_restart:
        human.append(Styled("needs a restart: " + ", ".join(reply.needs_restart), "yellow"))
    session.out.result(reply, human)
    # The reload has succeeded, whether or not the node answers again.
    with contextlib.suppress(CtlError):
        for problem in session.call(admin.status()).settings_problems:
            session.out.warn(f"the node would not start again: {problem}")
        for item in session.call(admin.config()).items:
            if item.origin == "cluster":
                session.out.warn(
                    f"{item.key} stays {item.value}: it is cluster-wide, and changes only when the"
                    " leader has another value in its settings; set it on every node"
                )
