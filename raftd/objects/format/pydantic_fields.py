"""The defaults and aliases of pydantic's fields, read without importing pydantic."""

import copy
import sys
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import MISSING
from functools import partial
from typing import Any

from raft._signature import signature_of
from raftd.objects.format.features import ProbeRefused
from raftd.objects.format.schemas import Part


def config_of(kind: Any) -> Any:
    """Return the configuration of a class; None if it takes that of the class around it."""
    return getattr(kind, "model_config", getattr(kind, "__pydantic_config__", None))


def completed_fields(kind: Any) -> Any:
    """Return the fields with the options of annotations that name a class defined later."""
    with suppress(Exception):  # It is still not fully defined.
        len(kind.__pydantic_core_schema__)  # This ends a deferred build.
    return getattr(kind, "__pydantic_fields__", None) or kind.model_fields


def resolved(kind: type, annotation: Any, classes: list[type]) -> Any:
    """Return an annotation without the names that pydantic looks up only when it is first used."""
    holder = types.SimpleNamespace(__annotations__={"field": annotation})
    # A declared class may be local to a function, or be imported only for type checkers.
    declared = {each.__name__: each for each in classes}
    with suppress(Exception):
        names = declared | vars(sys.modules[kind.__module__])
        return typing.get_type_hints(holder, names, {})["field"]
    return annotation


def default_of(field: Any) -> Any:
    return MISSING if type(field.default).__name__ == "PydanticUndefinedType" else field.default


def type_name(annotation: Any, declared: Mapping[type, Any]) -> str:
    """Return a name that is the same on every Python, whether or not the type allows None."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return type_name(arguments[0], declared)
    if origin is typing.Literal:
        arguments, origin = tuple(map(type, arguments)), typing.Union
    if origin in (typing.Union, types.UnionType):
        return " | ".join(sorted({type_name(each, declared) for each in arguments} - {"NoneType"}))
    kind = origin or annotation
    name = declared[kind].name if isinstance(kind, type) and kind in declared else None
    name = name or getattr(kind, "__name__", None) or getattr(kind, "__forward_arg__", "...")
    inner = ", ".join(type_name(each, declared) for each in arguments)
    return f"{name}[{inner}]" if arguments else str(name)


def is_field(default: Any) -> bool:
    """Return whether a default is a ``pydantic.Field``."""
    return isinstance(default, getattr(sys.modules.get("pydantic.fields"), "FieldInfo", ()))


def takes_fields(factory: Any) -> bool:
    """Return whether pydantic would pass the other fields to a default factory."""
    try:
        (only,) = signature_of(factory, unwrap=True).parameters.values()
    except TypeError, ValueError:
        return False
    return only.kind <= only.POSITIONAL_OR_KEYWORD and only.default is only.empty


def validates_default(kind: Any, field: Any) -> bool:
    if field is None or field.validate_default is not None:
        return bool(field and field.validate_default)
    return bool((config_of(kind) or {}).get("validate_default"))


def converted_default(
    kind: Any, name: str, field: Any, default: Any, earlier: dict[str, Any]
) -> Any:
    """Return a default that pydantic validates as a new instance has it.

    Args:
        earlier: The defaults of the fields before it, which its validators may use.
    """
    with suppress(Exception, ProbeRefused):  # Its validators need a field without a default.
        given = copy.deepcopy(earlier | {name: default})
        return _validator_of_field(kind, name, list(earlier)).validate_python(given)[0][name]
    with suppress(Exception, ProbeRefused):
        adapter = sys.modules["pydantic"].TypeAdapter(field.rebuild_annotation())
        return adapter.validate_python(copy.deepcopy(default))
    return default


def _validator_of_field(kind: Any, name: str, earlier: list[str]) -> Any:
    """Return a validator of a dict, which treats one item as the class treats that field."""
    core, whole = sys.modules["pydantic_core"], kind.__pydantic_core_schema__
    make, shared = core.core_schema, whole.get("definitions", [])
    node = own = next(
        each for top in (whole, *shared) for each in _layers(top) if each.get("cls") is kind
    )
    if not own.get("root_model"):
        fields = next(each["fields"] for each in _layers(own["schema"]) if "fields" in each)
        node = (fields if type(fields) is dict else {each["name"]: each for each in fields})[name]
    items = dict.fromkeys(earlier, make.any_schema()) | {name: node["schema"]}
    schema = make.model_fields_schema({key: make.model_field(each) for key, each in items.items()})
    return core.SchemaValidator(make.definitions_schema(schema, shared), own.get("config"))


def _layers(node: Any) -> Iterator[Any]:
    while node:
        yield node
        node = node.get("schema")


def is_given(name: str, field: Any, values: dict[str, Any]) -> bool:
    """Return whether ``model_construct`` finds a field among its keywords."""
    alias, missing = field.validation_alias, sys.modules["pydantic_core"].PydanticUndefined
    return any(
        key in values if isinstance(key, str) else key.search_dict_for_path(values) is not missing
        for key in filter(None, (name, field.alias, *getattr(alias, "choices", [alias])))
    )


class Validators:
    """Stands for the validator of a class, and chooses one that has the defaults in effect.

    Pydantic compiles in the defaults of all classes that it builds, and calls no constructor.

    Args:
        differing: Returns the fields of a class that have another default than its own now.
        default: Takes a class and one of those fields.
    """

    def __init__(
        self,
        holder: Any,
        differing: Callable[[type], Mapping[str, Part]],
        default: Callable[[type, str], Any],
    ) -> None:
        self._holder, self._differing, self._default = holder, differing, default
        self._schema = dict(holder.__pydantic_core_schema__)  # This ends a deferred build.
        # The subclass of a dataclass has the schema of its base, unless it is decorated too.
        self._base = next(k for k in holder.__mro__ if "__pydantic_core_schema__" in vars(k))
        self._configs: dict[Any, Any] = {}  # Of each class that it builds.
        self._rewrite(self._schema)
        own = holder.__pydantic_validator__
        own = own._by_fields[()] if type(own) is Validators else own
        self._by_fields: dict[tuple[Any, ...], Any] = {(): own}

    def __getattr__(self, name: str) -> Any:
        if name[:1] == "_":
            raise AttributeError(name)
        fields = tuple(
            (kind, each) for kind in self._configs for each in self._differing(kind).items()
        )
        if fields not in self._by_fields:
            self._by_fields[fields] = self._compile()
        return getattr(self._by_fields[fields], name)

    def _rewrite(self, node: Any, owner: Any = None, name: Any = None) -> Any:
        if type(node) in (list, tuple):
            return type(node)(self._rewrite(each, owner) for each in node)
        if type(node) is not dict:
            return node
        if isinstance(kind := node.get("cls", node.get("function")), type):
            owner = self._holder if kind is self._base else kind
            config = self._configs.get(kind) or node.get("config")
            self._configs[kind] = self._configs[owner] = config
        made = {
            key: each if node.get("type") == key == "default" else self._rewrite(each, owner, key)
            for key, each in node.items()
        }
        if node.get("type") != "model-field":
            name = "root" if node.get("root_model") is True else node.get("name")
        if type(name) is str and "schema" in made and (part := self._differing(owner).get(name)):
            inner = made["schema"]
            made["schema"] = {
                "type": "default",
                "schema": inner["schema"] if inner["type"] == "default" else inner,
                "default_factory": partial(self._default, owner, name),
            }
            # For a class that is not pydantic's, its holder decides, unless a ``Field`` does.
            if part.type or part.unvalidated or inner.get("validate_default") is False:
                made["schema"]["validate_default"] = part.unvalidated is not None
        return made

    def _compile(self) -> Any:
        schema, config = self._rewrite(self._schema), self._configs.get(self._holder)
        # Pydantic would reuse the validator of each class that is complete.
        complete = [kind for kind in self._configs if vars(kind).get("__pydantic_complete__")]
        try:
            for kind in complete:
                kind.__pydantic_complete__ = False
            return sys.modules["pydantic_core"].SchemaValidator(schema, config)
        finally:
            for kind in complete:
                kind.__pydantic_complete__ = True


def redirect_defaults(
    holder: Any,
    kinds: set[type],
    differing: Callable[[type], Mapping[str, Part]],
    default: Callable[[type, str], Any],
) -> None:
    """Give a class of pydantic `Validators`, if it builds one of ``kinds``."""
    if not is_redirected(holder):
        # One that is not fully defined builds nothing.
        with suppress(sys.modules["pydantic"].PydanticUserError):
            validators = Validators(holder, differing, default)
            if kinds & validators._configs.keys():
                holder.__pydantic_validator__ = validators


def is_redirected(holder: Any) -> bool:
    return type(vars(holder).get("__pydantic_validator__")) is Validators
