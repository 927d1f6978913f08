"""Lets PyYAML write stand-ins and lazy lists, since it chooses by the exact class."""

import sys
from collections.abc import Callable
from functools import cache
from typing import Any


def register(kind: type, plain: Callable[[Any], Any]) -> None:
    """Have instances written as the result of ``plain``, if the program has imported PyYAML."""
    module: Any = sys.modules.get("yaml.representer")
    if hasattr(module, "Representer"):  # Another thread may be importing it.
        _register(module.BaseRepresenter, kind, plain)


@cache
def _register(base: Any, kind: type, plain: Callable[[Any], Any]) -> None:
    # ``add_multi_representer`` would copy an inherited table, and miss the program's later entries.
    base.yaml_multi_representers[kind] = lambda dumper, value: dumper.represent_data(plain(value))
    for subclass in base.__subclasses__():
        _register(subclass, kind, plain)
