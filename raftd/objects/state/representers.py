"""Lets PyYAML write the stand-in of a large container, since it chooses by the exact class."""

import sys
from functools import cache
from typing import Any

from raftd.objects.state.visits import _StandIn, unwrapped


def register_stand_ins() -> None:
    """Add a representer, if the program has imported PyYAML."""
    module: Any = sys.modules.get("yaml.representer")
    if hasattr(module, "Representer"):  # Another thread may be importing it.
        _register(module.BaseRepresenter)


@cache
def _register(kind: Any) -> None:
    # ``add_multi_representer`` would copy an inherited table, and miss the program's later entries.
    kind.yaml_multi_representers[_StandIn] = _represent
    for subclass in kind.__subclasses__():
        _register(subclass)


def _represent(dumper: Any, stand_in: _StandIn) -> Any:
    return dumper.represent_data(unwrapped(stand_in))
