"""The base class of objects whose methods run on every member, in the same order."""

from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from threading import get_ident
from typing import TYPE_CHECKING, Any

from raftd.objects._compat import StateMachineMethods
from raftd.objects.calling.local import capture, place_of
from raftd.objects.calling.methods import check_class, check_version
from raftd.objects.format.calls import join
from raftd.objects.format.features import applying
from raftd.objects.format.namespaces import on_class
from raftd.objects.state import access, watches
from raftd.objects.state.absorb import check_names
from raftd.objects.state.base import (
    Place,
    Scope,
    Stateful,
    attributes_of,
    behind_proxy,
    built_in,
    dict_of,
    in_call,
    is_read_by_its_node,
    layout,
)
from raftwire.errors import AdminError


@built_in
class Replicated(StateMachineMethods):
    """An object that all members of a cluster share.

    ::

        class Account(raftd.Replicated):
            def __init__(self):
                self.balance = 0

            @raftd.replicated
            def withdraw(self, amount):
                if amount > self.balance:
                    raise ValueError("not enough money")
                self.balance -= amount
                return self.balance

    Its state is its attributes. They hold JSON values, bytes, sets, times, decimals, UUIDs, classes
    declared with `storable`, or other replicated objects. Only replicated methods may change them,
    and a method that raises changes nothing. Any thread may read them.

    A method must do the same on every member. It may not use clocks, random numbers, files or the
    order of a set that it makes itself: pass such values as arguments. Without a node the methods
    run in the caller's thread, with the same rules and results.

    A call reads all plain attributes of its object. Keep anything large in a `ReplicatedDict`,
    `ReplicatedSet` or `ReplicatedQueue`, of which a call reads and writes only the items it uses.

    ``class Account(raftd.Replicated, version=3)`` gives the code a version, by which a member that
    cannot apply a call says which code it needs. A class attribute ``name`` keeps the stored data
    when the class is renamed.

    ``class Account(raftd.Replicated, local=["_metrics"])`` declares private attributes that belong
    to the process: a method gets the object itself, and no change of it is stored.
    """

    if not TYPE_CHECKING:
        name = "object"

    def __init_subclass__(
        cls, version: int | None = None, local: Iterable[str] = (), **options: Any
    ) -> None:
        super().__init_subclass__(**options)
        check_class(cls)
        if local:
            cls._raftd_local = _local_names(cls, local)
        if not cls.__module__.startswith("raftd.objects."):
            _guard(cls)
        if "name" not in vars(cls) and isinstance(getattr(cls, "name", None), str):
            cls.name = cls.__name__
        if version is not None:
            check_version(version)
            cls._raftd_version = version
        methods = [getattr(value, "_raftd_spec", None) for value in vars(cls).values()]
        versions = [spec.version for spec in methods if spec is not None]
        cls._raftd_version = max([cls._raftd_version, *versions])

    # Hidden, or type checkers would accept any attribute.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if type(self._raftd) is Scope:
                self._raftd.missing(self, name)
                return object.__getattribute__(self, name)
            return access.get_attribute(self, name)  # It raises, with the usual words.

        def __setattr__(self, name: str, value: Any) -> None:
            check_names(self, (name,))
            binding = object.__getattribute__(self, "_raftd")
            if type(binding) is Scope:
                if name[:1] == "_" and name in layout(type(self)).local:
                    _set_local(binding, name, value)
                binding.assigned.add(name)
                object.__setattr__(self, name, value)
                return
            if type(binding) is Place and not vars(binding.state):
                object.__setattr__(self, name, value)  # ``copy`` or ``pickle`` is filling a slot.
                return
            is_same = isinstance(value, Stateful) and _holds(self, name, value)
            if is_same and in_call(behind_proxy(self)) is None:
                return  # As in ``shop.tags |= {"new"}``, which has made its call by now.
            if access.intercept(self, name, value):
                return
            with _check_writable(self, name):
                object.__setattr__(self, name, value)
            if type(binding) is Place:
                binding.state.note_late_use(binding.path, name)
            if name[0] != "_" and isinstance(value, Stateful):
                capture(place_of(self).state)

        def __delattr__(self, name: str) -> None:
            check_names(self, (name,))
            binding = self._raftd
            if type(binding) is Scope:
                # After ``in``, only the members on which a read has filled a cache get here.
                is_conditional = name in binding.sought and name in layout(type(self)).caches
                binding.removed.add(name)
            if type(binding) is Scope and name[0] == "_" and applying.features.tracks_private:
                if name not in binding.unreadable:
                    hasattr(self, name)  # A working copy gets a private attribute at its first use.
                object.__delattr__(self, name)
                if name in layout(type(self)).local:
                    _set_local(binding, name)
                elif not (is_conditional and applying.features.ignores_caches):
                    binding.deleted.add(name)
            elif not access.intercept(self, name):
                with _check_writable(self, name):
                    object.__delattr__(self, name)
                if type(binding) is Place:
                    binding.state.note_late_use(binding.path, name)


def _holds(owner: Stateful, name: str, nested: Stateful) -> bool:
    """Return whether an attribute is this object; also in a slot, or if a proxy has fetched it."""
    place = owner._raftd
    if not (isinstance(place, Place) and place.state.link.remote):
        return attributes_of(owner).get(name) is nested
    if dict_of(owner).get(name) is nested:
        return True
    was_there = nested._raftd == (place.state, join(place.path, name))
    try:
        return was_there and getattr(owner, name, None) is nested
    except AdminError:  # It would report the call of ``|=`` as not applied.
        return True


def _guard(kind: type) -> None:
    """Route the uses of attributes through `access`, also if the class has hooks of its own."""
    hooks = (vars(base).get("__getattribute__") for base in kind.__mro__[:-1])
    own = (access.around(hook) for hook in hooks if hook not in (None, access.get_attribute))
    type.__setattr__(kind, "__getattribute__", next(own, access.get_attribute))


def _local_names(kind: type, names: Iterable[str]) -> frozenset[str]:
    given: list[Any] = [names] if isinstance(names, str) else list(names)
    if wrong := [name for name in given if not isinstance(name, str) or name[:1] != "_"]:
        raise ValueError(f"local= names private attributes, which begin with _, not {wrong[0]!r}")
    prefix = f"_{kind.__name__.lstrip('_')}"
    return frozenset(prefix + name if name[:2] == "__" else name for name in given)


def _set_local(scope: Scope, name: str, *value: Any) -> None:
    """Assign or delete an attribute of the process in the program's object, too."""
    if applying.transaction is not None:
        original = applying.transaction.state.objects[scope.path]
        if value:
            object.__setattr__(original, name, *value)
        elif name in attributes_of(original):
            object.__delattr__(original, name)


def _check_writable(instance: Stateful, name: str) -> AbstractContextManager[None]:
    """Return the context in which to change an attribute outside a call; else AttributeError."""
    is_public = name[0] != "_"  # Below cluster version 4, an empty name must fail here.
    place = (behind_proxy(instance) if is_read_by_its_node(instance) else instance)._raftd
    if not isinstance(place, Place):
        return nullcontext()
    state = place.state
    if (found := on_class(type(instance), name)) and isinstance(found[0], property):
        return watches.Watch(state, setter=name)
    if is_public and state.reader == get_ident():
        problem = "cannot be changed by a read-only method"
    elif is_public and (state.initial is not None or state.link.remote):
        problem = "belongs to a node, so only a replicated method can change it"
    else:
        return nullcontext()
    raise AttributeError(
        f"{type(state.objects['']).__name__}.{join(place.path, name)} {problem}; an attribute"
        " that this process keeps for itself begins with _"
    )
