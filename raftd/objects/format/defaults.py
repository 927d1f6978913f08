"""Lets a replicated method make instances with the defaults that the log has recorded.

While members have different defaults, ``Job()`` must be the same on all, also when a member applies
older calls with newer code. A class is touched only if its defaults differ from the recorded ones,
and behaves as before outside replicated methods.
"""

import copy
import functools
import inspect
import itertools
import threading
from types import CellType, FunctionType
from typing import Any, Final

from raftd.objects.format import classes, pydantic_fields
from raftd.objects.format.codec import own_schema, parse_text
from raftd.objects.format.features import applying
from raftd.objects.format.instances import new_value
from raftd.objects.format.namespaces import has_property, on_class
from raftd.objects.format.placeholders import hand_over
from raftd.objects.format.schemas import DATACLASS, Part, Schema

_pending: Final[dict[int, dict[str, Any]]] = {}
"""By the id of a dataclass in its ``__init__``: the defaults to set before ``__post_init__``.

Only those that `_with_defaults` cannot give it, since this overwrites the work of setters.
"""

_wrapping: Final = threading.Lock()
"""The nodes of one process share their classes."""


def follow(schemas: dict[str, Schema]) -> list[type]:
    """Prepare the classes whose defaults differ from those of ``schemas``.

    Returns:
        The classes of pydantic for which that must be repeated if the program rebuilds them.
    """
    holders = []
    forms = [form for form in list(classes.BY_TYPE.values()) if form.name in schemas]
    forms = [form for form in forms if isinstance(form, classes.Record)]
    differing = [form for form in forms if _differences(form, schemas[form.name])]
    if built := {form.kind for form in differing}:
        for form in list(classes.BY_TYPE.values()):
            if isinstance(form, classes.Record) and form.validates:
                pydantic_fields.redirect_defaults(form.kind, built, _in_effect, _default)
                if pydantic_fields.is_redirected(form.kind):
                    holders.append(form.kind)
    for form in differing:
        with _wrapping:
            if isinstance(form, classes.Record) and not form.follows_log:
                (_wrap_model if isinstance(form, classes.Model) else _wrap_constructor)(form)
                form.follows_log = True
    return holders


def _differences(form: classes.Form, schema: Schema) -> dict[str, Part]:
    """Return the recorded fields with other defaults than the class has, by its names for them."""
    if form not in schema.cache:
        schema.cache[form] = {
            form.own_name(name): recorded
            for name, part in own_schema(form).parts.items()
            if (recorded := schema.parts.get(name)) and recorded.default is not None
            if (recorded.default, recorded.unvalidated) != (part.default, part.unvalidated)
            or recorded.is_indirect != part.is_indirect
        }
    found: dict[str, Part] = schema.cache[form]
    return found


def _in_effect(kind: type) -> dict[str, Part]:
    form = classes.BY_TYPE.get(kind)
    schema = form and applying.version and applying.schemas.get(form.name)
    return _differences(form, schema) if form and schema else {}


def _default(kind: type, name: str) -> Any:
    """Return a recorded default as it was written in the class."""
    part = _in_effect(kind)[name]
    return _value(part.unvalidated or part.default)


def _value(text: str | None) -> Any:
    return hand_over(new_value(text, parse_text))


class _ClassDefault:
    """The default of a field that ``__init__`` does not assign, so that it is not in ``vars``."""

    def __init__(self, name: str, own: Any) -> None:
        self._name, self._own = name, own

    def __get__(self, instance: Any, kind: type) -> Any:
        form = classes.BY_TYPE.get(kind)
        # Also after the method has returned, while its values are stored.
        schema = form and applying.transaction and applying.schemas.get(form.name)
        part = _differences(form, schema).get(self._name) if form and schema else None
        return self._own if part is None else _value(part.default)


def _cover_class_defaults(form: classes.Record) -> None:
    for stored, default in form.defaults.items():
        name = form.own_name(stored)
        field = form.kind.__dataclass_fields__[name]
        is_slot = any(map(inspect.ismemberdescriptor, on_class(form.kind, name)))
        if form.takes(name) or field.default is not default or is_slot:
            continue
        # A new dict, since another thread may be encoding an instance.
        form.class_defaults = form.class_defaults | {name: _ClassDefault(name, default)}
        # In the class that declares the field, so that a constant of a subclass still hides it.
        for base in reversed(form.kind.__mro__):
            if getattr(base, "__dataclass_fields__", {}).get(name) is field:
                if vars(base).get(name) is default:
                    setattr(base, name, form.class_defaults[name])
                break


def _assigned_fields(init: Any) -> list[str]:
    """Return the field whose default or factory each cell of a generated ``__init__`` holds."""
    return [
        name.removeprefix("__dataclass_dflt_").removesuffix("__")
        for name in init.__code__.co_freevars
    ]


def _with_defaults(init: Any, form: classes.Record, values: dict[str, Any]) -> Any:
    """Copy a constructor and its decorators; move into it the defaults that it takes."""
    if type(init) is not FunctionType or not values:
        return init
    cells, inner = list(init.__closure__ or ()), getattr(init, "__wrapped__", None)
    for at, name in enumerate(_assigned_fields(init)):
        try:
            own = cells[at].cell_contents
        except ValueError:  # A decorator has not set this variable.
            continue
        if inner is not None:
            if own is inner:
                cells[at] = CellType(_with_defaults(inner, form, values))
        elif name in values and not form.takes(name) and (field := form.assigned.get(name)):
            if own is field.default:
                cells[at] = CellType(values.pop(name))
            elif own is field.default_factory:
                cells[at] = CellType(itertools.repeat(values.pop(name)).__next__)
    made = FunctionType(init.__code__, init.__globals__, None, init.__defaults__, tuple(cells))
    made.__kwdefaults__ = init.__kwdefaults__
    functools.update_wrapper(made, init)  # A decorator may inspect it at each call.
    if inner is None:
        _move_arguments(made, values)
    return made


def _move_arguments(init: FunctionType, values: dict[str, Any]) -> None:
    """Make these values the defaults of a function's optional parameters."""
    own, code = init.__defaults__ or (), init.__code__
    names = code.co_varnames[code.co_argcount - len(own) : code.co_argcount]
    init.__defaults__ = tuple(map(values.pop, names, own, strict=False))
    init.__kwdefaults__ = {k: values.pop(k, v) for k, v in (init.__kwdefaults__ or {}).items()}


def _prepare(form: classes.Record, init: Any, instance: Any, values: dict[str, Any]) -> None:
    """Move to an instance those of the defaults that a generated ``__init__`` does not assign."""
    assigned = _assigned_fields(inspect.unwrap(init))
    for name in [name for name in values if name not in assigned]:
        value, part = values.pop(name), _in_effect(form.kind)[name]
        if callable(form.kind.__dataclass_fields__[name].default_factory):
            continue  # An inherited ``__init__`` leaves it unset.
        # The class would give a factory's value anew at each use, and lose a change in it.
        if not (part.is_class_value and name in form.class_defaults):
            object.__setattr__(instance, name, value)
    _pending[id(instance)] = values


def _assign_pending(instance: Any) -> None:
    for name, value in _pending.pop(id(instance), {}).items():
        object.__setattr__(instance, name, value)


def _wrap_post_init(kind: Any) -> None:
    own = vars(kind).get("__post_init__")

    @functools.wraps(kind.__post_init__)
    def post_init(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        _assign_pending(self)
        original = own.__get__(self, type(self)) if own else super(kind, self).__post_init__
        return original(*args, **kwargs)

    kind.__post_init__ = post_init


def _wrap_constructor(form: classes.Record) -> None:
    kind = form.kind
    is_tuple = issubclass(kind, tuple)
    original = kind.__new__ if is_tuple else kind.__init__
    for stored, default in form.defaults.items() if form.family == DATACLASS else ():
        # It was assigned after the declaration, so the default is stored beside its attributes.
        if has_property(kind, own := form.own_name(stored)):
            form.class_defaults = form.class_defaults | {own: _ClassDefault(own, default)}
    if is_generated := classes.is_generated(original):
        _cover_class_defaults(form)
        if hasattr(kind, "__post_init__"):
            _wrap_post_init(kind)
    elif form.validates:
        return  # Its validator has the defaults.
    positional = [key for key, each in form.parameters.items() if each.kind < each.VAR_POSITIONAL]

    @functools.wraps(original)
    def construct(first: Any, /, *args: Any, **kwargs: Any) -> Any:
        made = first if is_tuple else type(first)
        # A declared subclass has its own wrapper, and its fields are no arguments here.
        defaults = _in_effect(made) if classes.BY_TYPE.get(made) is form else {}
        defaults = {name: part for name, part in defaults.items() if not part.is_indirect}
        if not defaults:
            return original(first, *args, **kwargs)
        given = {*positional[: len(args)], *kwargs}
        omitted = [name for name in defaults if form.takes(name) and name not in given]
        # The call must fail as it does on the members with the recorded class.
        omitted = [k for k in omitted if not (defaults[k].must_be_passed and form.requires(k))]
        arguments = {name: _value(defaults[name].default) for name in omitted}
        hidden = [name for name in defaults if is_generated and not form.takes(name)]
        values = {name: _value(defaults[name].default) for name in hidden}
        try:
            if values:
                _prepare(form, original, first, values)
            # A decorator may turn another keyword into an omitted argument, as for a former name.
            if kwargs.keys() - form.parameters.keys():
                values |= arguments
                arguments = {}
            init = _with_defaults(original, form, values)
            arguments |= {name: values.pop(name) for name in omitted if name in values}
            return init(first, *args, **kwargs, **arguments)
        finally:
            _assign_pending(first)

    setattr(kind, *(("__new__", staticmethod(construct)) if is_tuple else ("__init__", construct)))


def _wrap_model(form: classes.Record) -> None:
    """Cover the defaults that the validator of a model does not have."""
    kind = form.kind
    original, private = kind.model_construct.__func__, kind.__private_attributes__

    @functools.wraps(original)
    def construct(made: Any, /, *args: Any, **kwargs: Any) -> Any:
        if made is kind and _in_effect(kind) and not kind.__pydantic_root_model__:
            fields = kind.model_fields
            given = {key for key in fields if pydantic_fields.is_given(key, fields[key], kwargs)}
            omitted = _in_effect(kind).keys() - given - private.keys()
            kwargs |= {name: _default(kind, name) for name in omitted}
            if (args[0] if args else kwargs.get("_fields_set")) is None:
                args, kwargs["_fields_set"] = args[1:], given
        return original(made, *args, **kwargs)

    kind.model_construct = classmethod(construct)
    private.update({name: _private_field(kind, name, own) for name, own in private.items()})


def _private_field(kind: type, name: str, own: Any) -> Any:
    def get_default(_: Any, /, **options: Any) -> Any:
        return _default(kind, name) if name in _in_effect(kind) else own.get_default(**options)

    field, base = copy.copy(own), type(own)  # Subclasses of the model share the original.
    field.__class__ = type(base.__name__, (base,), {"__slots__": (), "get_default": get_default})
    return field
