"""Lets a replicated method make instances with the defaults that the log has recorded.

While members have different defaults, ``Job()`` must be the same on all, also when a member applies
older calls with newer code. A class is touched only if its defaults differ from the recorded ones,
and behaves as before outside replicated methods.
"""

import functools
import inspect
from collections.abc import Callable, Iterator
from typing import Any, Final

from raftd.objects.format import classes, pydantic_fields
from raftd.objects.format.codec import decode, own_schema, text_of
from raftd.objects.format.features import applying
from raftd.objects.format.placeholders import hand_over
from raftd.objects.format.schemas import Schema

_MODEL_FACTORIES: Final = (
    "model_validate",
    "model_validate_json",
    "model_validate_strings",
    "model_construct",
)


def follow(schemas: dict[str, Schema]) -> None:
    """Prepare the classes whose defaults differ from those of ``schemas``."""
    forms = [form for form in list(classes.BY_TYPE.values()) if form.name in schemas]
    forms = [form for form in forms if isinstance(form, classes.Record)]
    differing = [form for form in forms if _differences(form, schemas[form.name])]
    if built := {form.kind for form in differing if not isinstance(form, classes.Model)}:
        for form in list(classes.BY_TYPE.values()):
            if isinstance(form, classes.Record) and form.validates:
                pydantic_fields.redirect_defaults(form.kind, built, _default)
    if any(isinstance(form, classes.Model) for form in differing):
        # Pydantic makes the models in fields without calling their constructors.
        differing += [form for form in forms if isinstance(form, classes.Record) and form.validates]
    for form in differing:
        if isinstance(form, classes.Record) and not form.follows_log:
            form.follows_log = True
            (_wrap_model if isinstance(form, classes.Model) else _wrap_constructor)(form)


def _differences(form: classes.Form, schema: Schema) -> dict[str, bytes]:
    """Return the recorded defaults that are not those of the class, by its names of the fields."""
    if form not in schema.cache:
        schema.cache[form] = {
            form.own_name(name): recorded.default.encode()
            for name, part in own_schema(form).parts.items()
            if (recorded := schema.parts.get(name)) and recorded.default not in (None, part.default)
        }
    found: dict[str, bytes] = schema.cache[form]
    return found


def _in_effect(kind: type) -> dict[str, bytes]:
    form = classes.BY_TYPE.get(kind)
    schema = form and applying.version and applying.schemas.get(form.name)
    return _differences(form, schema) if form and schema else {}


def _default(kind: type, name: str, own: Callable[..., Any], *data: Any) -> Any:
    recorded = _in_effect(kind).get(name)
    return own(*data) if recorded is None else hand_over(decode(recorded))


def _has_own_default(form: classes.Form, instance: Any, name: str) -> bool:
    """Return whether a field that is not an argument still has the value of its factory."""
    own = own_schema(form).parts[form.stored_name(name)].default
    return text_of(getattr(instance, name, None)) == own


def _wrap_constructor(form: classes.Record) -> None:
    kind, signature = form.kind, inspect.signature(form.kind)
    is_tuple = issubclass(kind, tuple)
    original = kind.__new__ if is_tuple else kind.__init__

    @functools.wraps(original)
    def construct(first: Any, /, *args: Any, **kwargs: Any) -> Any:
        made = first if is_tuple else type(first)
        # A declared subclass has its own wrapper, and its fields are no arguments here.
        defaults = _in_effect(made) if classes.BY_TYPE.get(made) is form else {}
        if not defaults:
            return original(first, *args, **kwargs)
        positional = set(list(signature.parameters)[: len(args)])
        arguments = {name: keywords for name in defaults if (keywords := form.keywords(name))}
        for name, keywords in arguments.items():
            if positional.isdisjoint([name, *keywords]) and kwargs.keys().isdisjoint(keywords):
                kwargs[keywords[-1]] = hand_over(decode(defaults[name]))
        result = original(first, *args, **kwargs)
        for name in defaults.keys() - arguments:
            if _has_own_default(form, first, name):
                object.__setattr__(first, name, hand_over(decode(defaults[name])))
        return result

    setattr(kind, *(("__new__", staticmethod(construct)) if is_tuple else ("__init__", construct)))
    if form.validates:
        kind.__init__ = _setting_defaults(kind.__init__)


def _wrap_model(form: classes.Record) -> None:
    kind = form.kind
    kind.__init__ = _setting_defaults(kind.__init__)
    for name in _MODEL_FACTORIES:
        if hasattr(kind, name):
            setattr(kind, name, classmethod(_setting_defaults(getattr(kind, name).__func__)))


def _setting_defaults(original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def construct(first: Any, /, *args: Any, **kwargs: Any) -> Any:
        result = original(first, *args, **kwargs)
        if applying.version:
            given = set(map(id, _models_in([args, kwargs])))
            for model in list(_models_in(first if result is None else result)):
                for name, text in {} if id(model) in given else _in_effect(type(model)).items():
                    if name in model.__private_attributes__:
                        if _has_own_default(classes.BY_TYPE[type(model)], model, name):
                            model.__pydantic_private__[name] = hand_over(decode(text))
                    elif name not in model.model_fields_set:
                        vars(model)[name] = hand_over(decode(text))
        return result

    return construct


def _models_in(value: Any) -> Iterator[Any]:
    if isinstance(form := classes.BY_TYPE.get(type(value)), classes.Record):
        if isinstance(form, classes.Model):
            yield value
        value = form.write(value)
    if issubclass(type(value), (dict, list, tuple, set, frozenset)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _models_in(item)
