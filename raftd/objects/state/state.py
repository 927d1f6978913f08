"""The committed state of one object and of the objects in its attributes."""

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final
from weakref import WeakSet

from raftd.objects.format.features import applying, refuse_probe
from raftd.objects.format.schemas import Schema
from raftd.objects.format.tables import Table, row_at
from raftd.objects.state.history import History
from raftd.objects.state.link import ObjectRoute, Pause
from raftwire._transport._waits import Wakeup, new_rlock

_STATES: Final[WeakSet["State"]] = WeakSet()

Attribute = tuple[str, str]
"""The path of an object, and a name."""


class State:
    """Tables, and the Python objects through which the program reads them.

    Only the thread that applies calls changes it, while it holds `lock`.
    """

    link: ObjectRoute

    def __init__(self, root: Any) -> None:
        self.tables: dict[str, Table] = {}
        self.objects: dict[str, Any] = {"": root}  # By path.
        self.history = History()
        self.lock = new_rlock()
        # For `untraced` and the like. Unlike `lock` it is not held while a read or a setter runs.
        # But copying a value under it runs code such as ``__getstate__``, which may wait for a lock
        # of the program. So a method does not take it; see `claims`.
        self.trace_lock = new_rlock()
        self.watches: set[Any] = set()  # Each `watches.Watch` that is using private attributes.
        self.claims: set[Any] = set()  # Each `claims.Claim` of the running method.
        self.reader = 0  # The thread that runs a read-only method.
        self.busy = False  # A call runs without a node.
        self.machine: Any = None  # Its `ObjectMachine`, once it has one.
        self.hosted: State | None = None  # Of a `SharedNode`'s proxy: the copy for its node.
        self.partials: dict[Any, Any] = {}  # Of that copy: its own for each ``partial`` it shares.
        # The tables and objects that ``__init__`` created; set when a node first starts.
        self.initial: dict[str, Table] | None = None
        self.prototypes: dict[str, Any] = {}
        # By path and name: a `Fingerprint` of each private attribute that a prototype began with.
        self.initial_private: dict[str, dict[str, Any]] = {}
        # Path and name of the cached properties that had a value when a node first started.
        self.initial_caches: set[tuple[str, str]] = set()
        # The cached properties that a call has removed; a reset empties them whatever they hold.
        self.removed_caches: set[Attribute] = set()
        # By path and name: the process's own value, or none, that a stored private attribute hides.
        self.shadowed: dict[str, dict[str, tuple[Any, ...]]] = {}
        # Attributes that have their initial value, which is not in the node's store.
        self.unstored: set[str] = set()
        self.sends_initial_values = False  # Its node proposes them, and they fit into an entry.
        # The state began at cluster version 1, so its program expects keys to become strings.
        self.string_keys = False
        # The recorded schemas by name; replaced, never changed in place.
        # An object that a method makes has those by which the method writes its rows.
        self.schemas: dict[str, Schema] = dict(applying.schemas)
        self.schemas_id = ""  # Tells a client whether its copy of them is current.
        self.redirected: list[type] = []  # See `defaults.follow`.
        self.declared: set[str] = set()  # The names of the classes when a node first started.
        self.mangled: dict[str, Schema] = {}  # Those of its objects, as this program has them.
        # Stored attributes whose value the program may have changed in place.
        self.handed_out: set[Attribute] = set()
        # The value, or none, that a private attribute had before a read or a setter changed it.
        self.untraced: dict[Attribute, tuple[Any, ...]] = {}
        self.from_setters: set[Attribute] = set()  # Those of them that are no caches.
        self.from_groups: set[Attribute] = set()  # Those that were copied with their aliases.
        self.unhidden: set[Attribute] = set()  # Those that linearizable reads see all the same.
        self.tied_properties: set[Attribute] = set()  # Cached ones that were filled with those.
        self.traces: dict[Attribute, Any] = {}  # For some of those; see `traces.Trace`.
        self.caches: dict[Attribute, set[Attribute]] = {}  # See `join_caches`.
        self.deleted_names: dict[str, list[str]] = {}  # By path; see `caches.note_deletion`.
        self.read_aids: dict[Attribute, Any] = {}  # See `visits.Aids`.
        self.aliases: dict[Attribute, set[Any]] = {}  # See `aliases`.
        # By id: the path and value of objects that ``__init__`` made, and that rows replaced.
        self.replaced: dict[int, tuple[str, Any]] = {}
        # By id: an object of the process, and the ids of those that it leads to.
        self.holders: dict[int, tuple[Any, list[int]]] = {}
        self._waiters: set[Callable[[], object]] = set()
        _STATES.add(self)

    @property
    def has_traces(self) -> bool:
        """Whether the program's objects may differ from those that a call gets."""
        return bool(self.untraced or self.handed_out)

    def is_locked_here(self) -> bool:
        """Return whether this thread holds one of the locks."""
        locks: tuple[Any, ...] = self.lock, self.trace_lock
        return any(lock._is_owned() for lock in locks)  # As ``threading.Condition`` asks.

    def may_differ(self, key: Attribute) -> bool:
        """Return whether a read or the program may have changed this attribute."""
        return key in self.untraced or key in self.handed_out or key in self.tied_properties

    def note_late_use(self, path: str, name: str) -> None:
        """Mark an attribute that had no row before its use, if a commit has stored it since."""
        table = self.tables.get(path)
        if table is not None and name in table.rows and self.initial is not None:
            self.handed_out.add((path, name))

    def former(self, key: Attribute, value: Any) -> Any:
        """Return a value without the changes that running reads are making in it."""
        for watch in list(self.watches):
            value = watch.former(key, value)
        return value

    def caches_of(self, keys: set[Attribute]) -> list[set[Attribute]]:
        """Return the parts of each cache that has one of these attributes, once for each cache."""
        return list({id(parts): parts for parts in map(self.caches.get, keys) if parts}.values())

    def join_caches(self, keys: set[Attribute]) -> None:
        """Make one cache of these attributes, and of the caches that they are in."""
        parts = keys.union(*self.caches_of(keys))
        if len(parts) > 1:
            self.caches.update(dict.fromkeys(parts, parts))

    def forget(self, key: Attribute) -> None:
        """Drop what reads have noted about an attribute that no longer exists."""
        self.from_setters.discard(key)
        self.caches.pop(key, set()).discard(key)

    def require_readable(self) -> None:
        """Raise if this thread may not read the stored data."""
        if applying.probes_defaults:
            refuse_probe()
        self.link.require_sound()

    def row(self, path: str) -> bytes | None:
        """Return the row of the attribute at ``path``."""
        return row_at(self.tables, path)

    def row_of(self, parent: str, name: str) -> bytes | None:
        """The same for an attribute whose name may have a dot."""
        table = self.tables.get(parent)
        return None if table is None else table.rows.get(name)

    def initial_rows(self, path: str, marker: bytes) -> dict[str, bytes]:
        """Return the attributes that ``__init__`` gives an object of this kind at ``path``."""
        tables = self.initial or {}
        parent, _, name = path.rpartition(".")
        if path not in tables or (path and tables[parent].rows.get(name) != marker):
            return {}
        return tables[path].rows

    def wake(self) -> None:
        """Wake all threads and tasks that wait for a change."""
        if self._waiters:
            for waiter in list(self._waiters):
                waiter()

    @contextmanager
    def _waiting(self, wake: Callable[[], object]) -> Iterator[None]:
        self._waiters.add(wake)
        try:
            yield
        finally:
            self._waiters.discard(wake)

    def pause(self, step: Pause) -> None:
        woken = Wakeup()  # An interrupt can leave an Event's mutex locked, which the node needs.
        with self._waiting(woken.set):
            if self.history.revision <= step.revision:
                woken.wait(step.seconds)

    async def pause_async(self, step: Pause) -> None:
        loop, woken = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            self._waiters.discard(wake)
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(woken.set)

        with self._waiting(wake), suppress(TimeoutError):
            async with asyncio.timeout(step.seconds):
                await (woken.wait() if self.history.revision <= step.revision else asyncio.sleep(0))

    def __getstate__(self) -> dict[str, Any]:
        if not self.link.local:
            raise TypeError(
                f"this {type(self.objects['']).__name__} belongs to a node and cannot be copied;"
                " other processes reach it with raftd.ObjectClient"
            )
        uncopied = "lock", "trace_lock", "_waiters", "replaced", "holders", "aliases", "schemas"
        return {k: v for k, v in vars(self).items() if k not in (*uncopied, "hosted", "claims")}

    def __setstate__(self, attributes: dict[str, Any]) -> None:
        State.__init__(self, None)
        vars(self).update(attributes, watches=set())
        if "traces" not in attributes:  # Fingerprints of 0.3.0 have another form.
            self.initial_private = {}


def _after_fork() -> None:
    """Threads that held a lock or waited do not exist in the child."""
    for state in _STATES:
        if state.reader != threading.get_ident():
            state.lock, state.reader = new_rlock(), 0
        state._waiters, state.trace_lock, state.watches = set(), new_rlock(), set()
        state.claims = set()


os.register_at_fork(after_in_child=_after_fork)
