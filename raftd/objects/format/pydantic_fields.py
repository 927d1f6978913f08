"""The defaults and aliases of pydantic's fields, read without importing pydantic."""

import copy
import sys
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial
from typing import Any


def converted_default(kind: Any, name: str, field: Any, default: Any) -> Any:
    """Return the default of a field of pydantic as a new instance has it."""
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    if not (field.validate_default or config.get("validate_default")):
        return default
    with suppress(Exception):  # The model is frozen, or its validators need other fields.
        blank = kind.model_construct()
        kind.__pydantic_validator__.validate_assignment(blank, name, copy.deepcopy(default))
        return getattr(blank, name)
    with suppress(Exception):
        adapter = sys.modules["pydantic"].TypeAdapter(field.rebuild_annotation())
        return adapter.validate_python(default)
    return default


def keywords(kind: type, own: str, field: Any) -> list[str]:
    """Return the keywords by which a constructor takes a field that has an alias."""
    config, alias = getattr(kind, "__pydantic_config__", {}), field.validation_alias
    aliases = getattr(alias, "choices", [alias]) * config.get("validate_by_alias", True)
    by_name = config.get("populate_by_name") or config.get("validate_by_name") or not aliases
    # The last one yields to all others, also to a path into another argument.
    found = [*aliases, own] if by_name else aliases
    return [each for each in found if type(each) is str] if type(found[-1]) is str else []


def redirect_defaults(holder: Any, kinds: set[type], default: Callable[..., Any]) -> None:
    """Let a class of pydantic ask for the defaults of dataclasses and named tuples that it builds.

    Its validator has them compiled in, and the result does not show which fields were given.

    Args:
        default: Takes one of ``kinds``, the name of a field, and its own factory with any argument.
    """
    done = vars(holder).get("_raftd_redirected", set())
    configs: dict[Any, Any] = {}

    def rewrite(node: Any, owner: Any = None, name: str = "") -> Any:
        if type(node) in (list, tuple):
            return type(node)(rewrite(each, owner) for each in node)
        if type(node) is not dict:
            return node
        if isinstance(kind := node.get("cls", node.get("function")), type):
            owner, configs[kind] = kind, node.get("config")
        made = {
            key: each
            if node.get("type") == key == "default"
            else rewrite(each, owner, node.get("name", ""))
            for key, each in node.items()
        }
        if name and node.get("type") == "default" and owner in kinds | done:
            own = made.get("default_factory") or partial(_unshared, made.pop("default", None))
            made["default_factory"] = partial(default, owner, name, own)
        return made

    try:
        schema = rewrite(dict(holder.__pydantic_core_schema__))
    except sys.modules["pydantic"].PydanticUserError:
        return  # It is not fully defined, so it builds nothing.
    if not (kinds & configs.keys()) - done:
        return
    # Pydantic would reuse the validator of each class that is complete.
    complete = [kind for kind in configs if vars(kind).get("__pydantic_complete__")]
    try:
        for kind in complete:
            kind.__pydantic_complete__ = False
        validator = sys.modules["pydantic_core"].SchemaValidator(schema, configs.get(holder))
    finally:
        for kind in complete:
            kind.__pydantic_complete__ = True
    holder.__pydantic_validator__, holder._raftd_redirected = validator, kinds | done


def _unshared(default: Any) -> Any:
    return default if isinstance(default, Hashable) else copy.deepcopy(default)
