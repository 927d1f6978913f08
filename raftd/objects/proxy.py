"""Objects whose state is in another process: their attributes are read from the node."""

import dis
import inspect
from abc import abstractmethod
from collections.abc import Iterator
from functools import lru_cache, partial
from threading import get_ident
from types import CodeType
from typing import Any, Final
from weakref import WeakValueDictionary

from raftd.objects.format import log
from raftd.objects.format.calls import ObjectCall, join
from raftd.objects.format.codec import is_storable
from raftd.objects.format.features import applying, converting
from raftd.objects.format.namespaces import defined_in, on_class
from raftd.objects.format.tables import DELETED, DICT
from raftd.objects.state.access import get_attribute
from raftd.objects.state.base import (
    BUILT_IN,
    Place,
    Stateful,
    attributes_of,
    behind_proxy,
    in_call,
    is_private,
    layout,
)
from raftd.objects.state.link import ObjectRoute
from raftd.objects.state.private import belongs_to_process, is_in, is_resource
from raftd.objects.state.runner import ATTRIBUTE
from raftd.objects.state.state import State
from raftd.objects.state.views import FrozenItems, FrozenList
from raftwire.errors import AdminError

_CLASSES: Final[dict[type[Stateful], type[Stateful]]] = {}
_ANY_NAME: Final = "*"
_ANY_CACHE: Final = "__dict__"
_GUARDED_HOOKS: Final = ("__getattribute__", "__setattr__", "__delattr__")
"""The methods of the program that `access` wraps."""

_own = object.__getattribute__


class RemoteRoute(ObjectRoute):
    """The route of a proxy.

    Attributes:
        assigned: The names of the attributes that the methods of the objects assign or delete.
        stored: The paths of private and other attributes that the node was seen to have.
        made: The proxies in use of the collections that calls have made, by path and marker.
    """

    remote = True

    def __init__(self) -> None:
        self.assigned: set[str] = set()
        self.stored: set[str] = set()
        self.made = WeakValueDictionary[tuple[str, str], Stateful]()

    @property
    @abstractmethod
    def expects_node(self) -> bool:
        """Whether the program relies on a running node, rather than setting up or cleaning up."""

    @abstractmethod
    def read_once(self, call: ObjectCall) -> Any:
        """Read linearizably, without retries."""


def make_proxies(state: State) -> None:
    """Let the objects of a state, whose route is remote, read their attributes from the node."""
    assert isinstance(state.link, RemoteRoute)
    for instance in state.objects.values():
        state.link.assigned.update(_assigned_by(type(instance)))
        object.__setattr__(instance, "__class__", _proxy_class(type(instance)))


def _assigned_by(kind: type) -> Iterator[str]:
    codes: list[CodeType] = []
    for base in kind.__mro__:
        for name, value in defined_in(base).items() if base.__module__[:6] != "raftd." else ():
            if value is get_attribute:  # Every class has it, but it is not the program's code.
                continue
            function = inspect.unwrap(value) if hasattr(value, "_raftd_spec") else value
            if inspect.isfunction(function) and name not in ("__init__", "__post_init__"):
                codes.append(function.__code__)
                own = getattr(function, "__wrapped__", None)
                if name in _GUARDED_HOOKS and inspect.isfunction(own):
                    codes.append(own.__code__)
    while codes:
        code = codes.pop()
        codes += [constant for constant in code.co_consts if isinstance(constant, CodeType)]
        if {"setattr", "delattr"} & set(code.co_names):
            yield _ANY_NAME
        if {"__dict__", "vars"} & set(code.co_names):
            yield _ANY_CACHE
        for instruction in dis.get_instructions(code):
            if instruction.opname in ("STORE_ATTR", "DELETE_ATTR"):
                yield instruction.argval


def _proxy_class(kind: type[Stateful]) -> type[Stateful]:
    if kind not in _CLASSES:

        def get(instance: Stateful, name: str) -> Any:
            is_internal = name.startswith(("__", "_raftd"))
            return _own(instance, name) if is_internal else _get(instance, kind, name)

        def missing(instance: Stateful, name: str) -> Any:
            if layout(kind).has_own_getattr and behind_proxy(instance) is not instance:
                return kind.__getattr__(instance, name)  # type: ignore[attr-defined]
            raise AttributeError(f"the node's {kind.__name__} has no attribute {name!r}")

        namespace = {
            "__getattribute__": get,
            "__getattr__": missing,
            "__slots__": (),
            "__module__": kind.__module__,
            "__qualname__": kind.__qualname__,
        }
        _CLASSES[kind] = type(kind)(kind.__name__, (kind,), namespace)  # type: ignore[misc]
    return _CLASSES[kind]


def _get(instance: Stateful, kind: type[Stateful], name: str) -> Any:
    state, parent = _own(instance, "_raftd")
    link, path = state.link, join(parent, name)
    if name in layout(kind).local:
        return _own(instance, name)
    if (hosted := behind_proxy(instance)) is not instance:
        return _get_for_callback(instance, hosted, name)
    is_state = state.row_of(parent, name) or name in layout(kind).item_tables
    if path in state.objects:
        # Most are never replaced, and `await shop.stock.set.aio()` must not block for a request.
        if link.assigned.isdisjoint((name, _ANY_NAME)):
            return _own(instance, name)
    elif is_state or not (is_private(name) or on_class(kind, name)):
        return _value(
            state, kind, path, *link.read(ObjectCall(ATTRIBUTE, parent, (name,), {}), True)
        )
    elif _may_be_outdated(link, instance, kind, name):
        vars(instance).pop(name, None)
    elif applying.version or _is_never_stored(instance, kind, name):
        # A node in this process could not answer its own callback.
        return _own(instance, name)
    # This process has a value of its own, which counts unless a call has stored one.
    call = ObjectCall(ATTRIBUTE, parent, (name,), {})
    try:
        found = link.read(call, True) if link.expects_node else link.read_once(call)
    except AttributeError:
        if path in state.objects and not is_private(name):
            raise
        return _own(instance, name)
    except AdminError:
        if link.expects_node or path in link.stored:
            raise
        return _own(instance, name)
    if path not in state.objects:
        link.stored.add(path)
    return _value(state, kind, path, *found)


def _get_for_callback(proxy: Stateful, hosted: Any, name: str) -> Any:
    """Return a stored attribute from the node's object; in a read also a cache or other data."""
    (state, path), copy = hosted._raftd, in_call(hosted)
    if state.row_of(path, name) is None and (copy is None or name not in copy._raftd.assigned):
        if copy is not None and name in layout(type(hosted)).caches:
            return converting(partial(_own, proxy), name)  # The call may still fail.
        if state.reader != get_ident() or _is_never_stored(proxy, type(hosted), name):
            return _own(proxy, name)
    value = getattr(hosted, name)
    if isinstance(value, Stateful) and type(value._raftd) is Place and is_in(state, value):
        # A nested object stays a proxy, since the program may pass it to a task.
        marker = value._raftd_marker.decode()
        return _value(_own(proxy, "_raftd").state, type(hosted), value._raftd.path, marker, None)
    return value


def _may_be_outdated(
    link: RemoteRoute, instance: Stateful, kind: type[Stateful], name: str
) -> bool:
    """Return whether an attribute is a cached property with data that a call may invalidate."""
    if name not in layout(kind).caches or applying.version:
        return False
    own = vars(instance)
    may_change = not link.assigned.isdisjoint((name, _ANY_NAME, _ANY_CACHE))
    if may_change and is_storable(own.get(name)):
        return True
    if name in own and (may_change or not is_resource(own[name])):
        _warn_of_kept_cache(f"{kind.__name__}.{name}")
    return False


@lru_cache(1024)
def _warn_of_kept_cache(where: str) -> None:
    log.warning(
        "this client keeps the first value of the cached property %s, because no method was seen to"
        " invalidate it, or the value cannot be stored; if that is right, make it private and name"
        " it in local= of the class; otherwise use it through a read-only method",
        where,
    )


def _is_never_stored(instance: Stateful, kind: type[Stateful], name: str) -> bool:
    """Return whether an attribute is a method, a constant, or a lock or the like."""
    own = attributes_of(instance)
    if name in own:
        return belongs_to_process(own[name])
    if name in layout(kind).slots or not on_class(kind, name):
        return False
    value = inspect.getattr_static(kind, name)
    is_constant = name.rpartition("__")[2].isupper()
    return is_constant or hasattr(type(value), "__get__") or belongs_to_process(value)


def _value(state: State, kind: type[Stateful], path: str, marker: str, value: Any) -> Any:
    """Return the attribute that the node has described."""
    if marker.encode() == DELETED:
        raise AttributeError(path)
    if marker:
        child: Stateful | None = state.objects.get(path)
        if child is None or child._raftd_marker != marker.encode():
            child = object.__new__(_proxy_class(BUILT_IN[marker.encode()]))
            vars(child)["_raftd"] = Place(state, path)
            assert isinstance(state.link, RemoteRoute)
            return state.link.made.setdefault((path, marker), child)
        return child
    declared = layout(kind).item_tables.get(path.rpartition(".")[2])
    if declared is not None and declared.accepts(value):
        return FrozenItems(value) if declared.marker == DICT else FrozenList(value)
    return value
