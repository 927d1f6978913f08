"""Reads the advice of ``member status`` as an operator would, so that tests can follow it."""

from __future__ import annotations

import re
from dataclasses import dataclass

_NODES = r"nodes? (\d+(?:(?:, | and )\d+)*)"


@dataclass(frozen=True)
class Advice:
    """The nodes that a piece of advice names, by the repair that it asks for."""

    start: set[int]
    inspect: set[int]  # Their processes may be frozen, or unable to connect.
    reconnect: set[int]
    free_space: set[int]
    wait_for: set[int]  # They lag.
    commands: list[str]  # Such as "abort" or "remove 4", for `raftctl member ...`.

    @property
    def repairs(self):
        return self.start | self.inspect | self.reconnect | self.free_space | self.wait_for


def read_advice(text):
    """Return the steps that ``text`` asks for."""

    def nodes(pattern):
        return {int(one) for ids in re.findall(pattern, text) for one in re.findall(r"\d+", ids)}

    return Advice(
        start=nodes(f"start {_NODES}"),
        inspect=nodes(f"{_NODES}: on its host"),
        reconnect=nodes(f"check the firewall between {_NODES}"),
        free_space=nodes(f"on {_NODES}(?:: free space|, its disk)"),
        wait_for=nodes(f"until {_NODES} has caught up"),
        commands=re.findall(r"`raftctl member (abort|finalize|remove \d+)`", text),
    )
