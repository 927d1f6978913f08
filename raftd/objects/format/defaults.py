"""Lets a replicated method make instances with the defaults that the log has recorded.

While members have different defaults, ``Job()`` must be the same on all, also when a member applies
older calls with newer code. A class is touched only if its defaults differ from the recorded ones,
and behaves as before outside replicated methods.
"""

import copy
import functools
import inspect
from typing import Any

from raftd.objects.format import classes, pydantic_fields
from raftd.objects.format.codec import decode, own_schema, text_of
from raftd.objects.format.features import applying
from raftd.objects.format.placeholders import hand_over
from raftd.objects.format.schemas import Schema


def follow(schemas: dict[str, Schema]) -> None:
    """Prepare the classes whose defaults differ from those of ``schemas``."""
    forms = [form for form in list(classes.BY_TYPE.values()) if form.name in schemas]
    forms = [form for form in forms if isinstance(form, classes.Record)]
    differing = [form for form in forms if _differences(form, schemas[form.name])]
    if built := {form.kind for form in differing}:
        for form in list(classes.BY_TYPE.values()):
            if isinstance(form, classes.Record) and form.validates:
                pydantic_fields.redirect_defaults(form.kind, built, _in_effect, _default)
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


def _default(kind: type, name: str) -> Any:
    return hand_over(decode(_in_effect(kind)[name]))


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
        for name, keywords in () if form.validates else arguments.items():
            if positional.isdisjoint([name, *keywords]) and kwargs.keys().isdisjoint(keywords):
                kwargs[keywords[-1]] = hand_over(decode(defaults[name]))
        result = original(first, *args, **kwargs)
        for name in defaults.keys() - arguments:
            if _has_own_default(form, first, name):
                object.__setattr__(first, name, hand_over(decode(defaults[name])))
        return result

    setattr(kind, *(("__new__", staticmethod(construct)) if is_tuple else ("__init__", construct)))


def _wrap_model(form: classes.Record) -> None:
    """Cover the defaults that the validator of a model does not have."""
    kind = form.kind
    original, private = kind.model_construct.__func__, kind.__private_attributes__

    @functools.wraps(original)
    def construct(made: Any, /, *args: Any, **kwargs: Any) -> Any:
        model = original(made, *args, **kwargs)
        for name in _in_effect(made) if made is kind else ():
            if name not in {*private, *kwargs, *model.model_fields_set}:
                vars(model)[name] = _default(kind, name)
        return model

    kind.model_construct = classmethod(construct)
    private.update({name: _private_field(kind, name, own) for name, own in private.items()})


def _private_field(kind: type, name: str, own: Any) -> Any:
    def get_default(_: Any, /, **options: Any) -> Any:
        return _default(kind, name) if name in _in_effect(kind) else own.get_default(**options)

    field, base = copy.copy(own), type(own)  # Subclasses of the model share the original.
    field.__class__ = type(base.__name__, (base,), {"__slots__": (), "get_default": get_default})
    return field
