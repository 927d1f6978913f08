"""Lists the public Python names of a release, with the signatures of what can be called."""

import dis
import enum
import importlib
import inspect
import itertools
import pkgutil
import re
import types

import raft

MODULES = [
    *("raftwire", "raftwire.admin", "raftwire.aio", "raftwire.client", "raftwire.errors"),
    *("raftwire.kv", "raftwire.lock", "raftwire.paths"),
    *("raftd", "raftd.embed", "raftd.replicated_object", "raftd.state_machine"),
]
"""Besides all of ``raft`` without an underscore, except its internal checks and generated code."""
OURS = ("raft", "raftwire", "raftd")


def modules():
    inner = [found.name for found in pkgutil.walk_packages(raft.__path__, "raft.")]
    public = [name for name in inner if not re.search(r"\._|\.proto|\.invariant", name)]
    for name in ("raft", *MODULES, *public):
        try:
            yield importlib.import_module(name)
        except ModuleNotFoundError:
            continue


def exported(module):
    if hasattr(module, "__all__"):
        return sorted(module.__all__)
    source = inspect.getsource(module)
    defined = re.findall(r"(?m)^(?:class |def |async def )?([A-Za-z]\w*)(?:[(:]| =)", source)
    again = re.findall(r"\b(\w+) as \1\b", source)
    return sorted(name for name in {*defined, *again} if hasattr(module, name))


def is_ours(kind):
    return kind.__module__.partition(".")[0] in OURS and not hasattr(kind, "DESCRIPTOR")


def loads_self(step):
    # One instruction can load two variables.
    return (step.argval[-1] if "_LOAD_FAST" in step.opname else step.argval) == "self"


def attributes(kind):
    """Return the public attributes of a class and of its instances."""
    names = set(kind.__members__) if issubclass(kind, enum.Enum) else set()
    for base in filter(is_ours, kind.__mro__):
        names |= {*vars(base), *inspect.get_annotations(base)}
        for method in filter(inspect.isfunction, vars(base).values()):
            steps = itertools.pairwise(dis.get_instructions(method))
            names |= {b.argval for a, b in steps if b.opname == "STORE_ATTR" and loads_self(a)}
    return {name for name in names if not name.startswith("_")}


class _Text(str):
    __slots__ = ()
    __repr__ = str.__str__


def signature(thing):
    """Return the parameters without ``self`` and types; a default that is no literal is ``...``."""
    if not callable(thing) or isinstance(thing, enum.EnumMeta | types.GenericAlias):
        return None
    try:
        parameters = list(inspect.signature(thing).parameters.values())
    except TypeError, ValueError:
        return None
    plain = []
    for one in parameters[1:] if parameters and parameters[0].name == "self" else parameters:
        literal = type(one.default) in (bool, int, float, str, bytes, type(None))
        default = one.default if literal or one.default is one.empty else _Text("...")
        plain.append(one.replace(annotation=one.empty, default=default))
    return str(inspect.Signature(plain))


def has_own_constructor(kind):
    protocol = getattr(kind, "_is_protocol", False)
    return not protocol and any("__init__" in vars(b) for b in filter(is_ours, kind.__mro__))


def python_surface():
    """Return each dotted name with its signature; a class has its attributes at its first name."""
    found, seen = {}, set()
    for module in modules():
        for name in exported(module):
            thing, path = getattr(module, name), f"{module.__name__}.{name}"
            found[path] = None
            if id(thing) in seen or not (inspect.isclass(thing) or inspect.isfunction(thing)):
                continue
            seen.add(id(thing))
            if inspect.isfunction(thing):
                found[path] = signature(thing)
            elif is_ours(thing):
                found[path] = signature(thing) if has_own_constructor(thing) else None
                for member in sorted(attributes(thing)):
                    value = getattr(thing, member, None)
                    found[f"{path}.{member}"] = None if inspect.isclass(value) else signature(value)
    return found
