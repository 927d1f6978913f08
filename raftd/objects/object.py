"""The base class of objects whose methods run on every member, in the same order."""

from threading import get_ident
from typing import TYPE_CHECKING, Any

from raftd.objects._compat import StateMachineMethods
from raftd.objects.calling.local import capture, place_of
from raftd.objects.calling.methods import check_class, check_version
from raftd.objects.format.calls import join
from raftd.objects.format.features import applying
from raftd.objects.state.base import Place, Scope, Stateful, built_in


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
    """

    if not TYPE_CHECKING:
        name = "object"

    def __init_subclass__(cls, version: int | None = None, **options: Any) -> None:
        super().__init_subclass__(**options)
        check_class(cls)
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

        def __setattr__(self, name: str, value: Any) -> None:
            binding = self._raftd
            if type(binding) is Scope:
                binding.assigned.add(name)
                object.__setattr__(self, name, value)
                return
            if isinstance(value, Stateful) and vars(self).get(name) is value:
                return  # As in ``shop.tags |= {"new"}``, which has made its call by now.
            _check_writable(self, name)
            object.__setattr__(self, name, value)
            if name[0] != "_" and isinstance(value, Stateful):
                capture(place_of(self).state)

        def __delattr__(self, name: str) -> None:
            binding = self._raftd
            if type(binding) is Scope:
                binding.invalidated.add(name)
            if type(binding) is Scope and name[0] == "_" and applying.features.tracks_private:
                hasattr(self, name)  # The working copy gets a private attribute at its first use.
                object.__delattr__(self, name)
                binding.deleted.add(name)
                return
            _check_writable(self, name)
            object.__delattr__(self, name)


def _check_writable(instance: Stateful, name: str) -> None:
    place = instance._raftd
    if name[0] == "_" or not isinstance(place, Place):
        return
    state = place.state
    if state.reader == get_ident():
        problem = "cannot be changed by a read-only method"
    elif state.initial is not None or state.link.remote:
        problem = "belongs to a node, so only a replicated method can change it"
    else:
        return
    if not isinstance(getattr(type(instance), name, None), property):
        raise AttributeError(
            f"{type(state.objects['']).__name__}.{join(place.path, name)} {problem}; an attribute"
            " that this process keeps for itself begins with _"
        )
