"""The defaults and aliases of pydantic's fields, read without importing pydantic."""

import copy
import sys
from contextlib import suppress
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
