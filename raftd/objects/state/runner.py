"""Runs calls and reads on a state, in the same way with and without a node."""

import decimal
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache
from threading import get_ident
from typing import Any, Final

from raftd.objects.format import log
from raftd.objects.format.calls import Command, MethodSpec, join
from raftd.objects.format.codec import decode, encode_result
from raftd.objects.format.features import applying, using
from raftd.objects.format.instances import PostponedTrials
from raftd.objects.format.listing import Listing, Part
from raftd.objects.format.placeholders import hand_over
from raftd.objects.format.schemas import of_records
from raftd.objects.format.signatures import mismatch
from raftd.objects.format.standard_types import DECIMAL_CONTEXT
from raftd.objects.format.tables import DELETED, OBJECT, is_below
from raftd.objects.state.absorb import absorb
from raftd.objects.state.base import (
    BUILT_IN,
    PLAIN_OBJECT,
    VIEWS,
    Place,
    Stateful,
    is_built_in,
    layout,
)
from raftd.objects.state.lazy import NeedsLists
from raftd.objects.state.publish import restore
from raftd.objects.state.shapes import has_been
from raftd.objects.state.state import State
from raftd.objects.state.transaction import ObjectTransaction
from raftd.objects.state.views import RowView
from raftd.objects.state.watches import Watch, run_watched
from raftd.state_machine.interface import CannotApply

LOCAL_FAULTS: Final = (MemoryError, RecursionError, ImportError, CannotApply)
"""Exceptions that may occur on one member alone, and so are not simply the result of a call."""


def describe_need(command: Command) -> str:
    """Return the method that a call needs, such as ``credit(2 arguments, note=)``."""
    count = len(command.args)
    words = [f"{count} argument{'s' * (count > 1)}"] if count else []
    words += [f"{name}=" for name in command.kwargs]
    version = f" in version {command.version}" if command.version > 1 else ""
    return f"{command.name}({', '.join(words)}){version}"


def fits(command: Command, signature: str, version: int) -> bool:
    """Return whether a method with this signature and version can apply a call."""
    problem = mismatch(signature, len(command.args), tuple(command.kwargs))
    return not problem and command.version <= version


def find_method(state: State, command: Command) -> tuple[str, Callable[..., Any]]:
    """Return the path of the object that a call is for, and its method.

    Raises:
        CannotApply: This version of the code lacks it.
        AttributeError: An earlier call has removed or replaced the object, on every member.
    """
    path, _, name = command.name.rpartition(".")
    instance = state.objects.get(path)
    if instance is not None:
        spec, method = layout(type(instance)).methods.get(name, (None, None))
        if spec and method and not spec.readonly and fits(command, spec.signature, spec.version):
            return path, method
    if is_gone(state, command):
        if not applying.features.records_shapes and _has_gone_with_its_owner(state, path):
            raise KeyError(path)  # The result on those members of 0.2.0 that did not stop.
        raise AttributeError(f"{path} is no longer an object with the method {name}")
    kind = type(state.objects[""])
    needed = max(command.version, command.caller_version)
    which = "a version of the class that has it"
    if needed > kind._raftd_version:
        which = f"version {needed} of the class"
    raise CannotApply(
        f"the log has a call of {kind.__name__}.{describe_need(command)}, which version"
        f" {kind._raftd_version} of {kind.__name__} cannot apply; it needs {which}"
    )


def built_in_methods(command: Command) -> dict[bytes, MethodSpec]:
    """Return the methods of built-in classes that a call may be for, by their class's marker."""
    name = command.name.rpartition(".")[2]
    found = {marker: layout(kind).methods.get(name) for marker, kind in BUILT_IN.items()}
    return {
        marker: method[0]
        for marker, method in found.items()
        if method and not method[0].readonly and fits(command, method[0].signature, 1)
    }


def is_gone(state: State, command: Command) -> bool:
    """Return whether a call that finds no method is for an object that was removed or replaced.

    If it is not, it needs other code.
    """
    path, at = command.name.rpartition(".")[0], ""
    markers = built_in_methods(command)
    for name in path.split(".") if path else ():
        row = state.row(at := join(at, name))
        if row is None:
            # The outermost object keeps a row for all that it has had; any other may be a new one.
            return "." in at and bool(markers)
        prototype = state.prototypes.get(at)
        if not row.startswith(OBJECT) or (prototype is not None and prototype._raftd_marker != row):
            return True
    # One call has created a collection, and a later one has replaced it by another kind.
    if any(has_been(state, path, marker) for marker in markers):
        return True
    may_be_unknown_class = applying.features.records_shapes and state.row(path) == PLAIN_OBJECT
    return bool(path and markers) and path not in state.prototypes and not may_be_unknown_class


def _has_gone_with_its_owner(state: State, path: str) -> bool:
    """Return whether the nearest object above ``path`` is there, and has no row for it."""
    parent = path.rpartition(".")[0]
    if state.row(path) is not None:
        return False
    return parent in state.objects or _has_gone_with_its_owner(state, parent)


def run_call(
    state: State, revision: int, command: Command, again: Callable[[], Command]
) -> tuple[bytes, ObjectTransaction]:
    """Run a call; return its encoded result, and its changes.

    Args:
        revision: The object's revision after the call, if it changes anything.
        again: Parses the call again, because an attempt may change its arguments.

    Raises:
        CannotApply: The code lacks the method, or the class of a value that the method has used.
    """
    transaction = ObjectTransaction(state, revision)
    try:
        result = run_once(transaction, command)
    except NeedsLists:
        _end_loans(transaction)
    except Exception as error:
        if _end_loans(transaction, error):
            raise
    else:
        if not transaction.loans or _end_loans(transaction):
            return result, transaction
    transaction = ObjectTransaction(state, revision)
    with using(replace(applying.features, reads_lazily=False)):
        return run_once(transaction, again()), transaction


def _end_loans(transaction: ObjectTransaction, error: Exception | None = None) -> bool:
    """Return whether the lazy lists of a call have all acted as ordinary ones."""
    loans, transaction.loans = transaction.loans, []
    return False not in [loan.end(error) for loan in loans]


def run_once(transaction: ObjectTransaction, command: Command) -> bytes:
    """Run a call; return its encoded result. With `Features.reads_lazily`, use `run_call`."""
    path, method = find_method(transaction.state, command)
    outer, applying.version = applying.version, command.version
    outer_transaction, applying.transaction = applying.transaction, transaction
    outer_context = decimal.getcontext()
    if applying.features.fixed_limits:
        decimal.setcontext(DECIMAL_CONTEXT.copy())
    try:
        if not is_built_in(type(transaction.state.objects[path])):
            transaction.needs_classes = applying.features.records_schemas
            hand_over((command.args, command.kwargs))
        if transaction.needs_classes:
            transaction.postponed = PostponedTrials()
        try:
            result = method(transaction.working_copy(path), *command.args, **command.kwargs)
            if transaction.item_copies:
                transaction.item_copies.warn_of_changes()
            applying.version = outer
            encoded = encode_result(result, f"the result of {command.name}")
            # The method may have reached the objects around its own, through a private attribute.
            path = "" if "" in transaction.copies else path
            absorb(transaction, transaction.copies[path], path)
        finally:
            if transaction.postponed:
                transaction.postponed.run()
    finally:
        applying.version, applying.transaction = outer, outer_transaction
        decimal.setcontext(outer_context)
        transaction.release()
        if transaction.originals:
            transaction.originals.warn_of_changes()
        if applying.lacking and not outer:
            lacking, applying.lacking = applying.lacking, ""
            raise CannotApply(lacking)
    return encoded


def read_here(
    state: State, function: Callable[..., Any], instance: Stateful, /, *args: Any, **kwargs: Any
) -> Any:
    """Run a read-only method on the program's object, between two calls."""
    state.require_readable()
    if state.initial is None and not state.link.local:
        raise state.link.not_running()
    with state.lock:
        outer, state.reader = state.reader, get_ident()
        outer_schemas, applying.schemas = applying.schemas, state.schemas
        try:
            if is_built_in(type(instance)):
                result = function(instance, *args, **kwargs)
            else:
                result = run_watched(state, lambda: function(instance, *args, **kwargs))
            return result.copy() if isinstance(result, RowView) else result
        finally:
            state.reader, applying.schemas = outer, outer_schemas


def read_before_call(state: State, name: str, read: Callable[[], Any]) -> Any:
    """Run a read-only method for a callback of the running call, as a linearizable read.

    On the working copy its caches would be stored, and only some members may have the callback.
    """
    _warn_of_former_state(applying.transaction.where(name))
    with state.lock:
        outer = applying.version, applying.transaction
        applying.version, applying.transaction = 0, None  # The decoded values are the program's.
        try:
            restore(state)
        finally:
            applying.version, applying.transaction = outer
        with Watch(state, is_fresh=True):
            return read()


@lru_cache(1024)
def _warn_of_former_state(where: str) -> None:
    log.warning(
        "a callback of a replicated method calls the read-only method %s, which sees the state"
        " before that call; to see its changes, pass the result to the callback instead",
        where,
    )


def listing_at(state: State, path: str, part: Part, *, lazy: bool = False) -> Listing | None:
    """Return the collection at ``path`` of a node's object; None if there is none."""
    state.require_readable()
    with state.lock:
        marker = state.row(path)
        if state.initial is None or marker is None or marker not in VIEWS:
            return None
        lock = state.lock if lazy else None
        return Listing(state.tables[path], marker, state.schemas, part, lock)


def find_read(state: State, name: str) -> tuple[Stateful, MethodSpec, Callable[..., Any]]:
    """Return the object and the read-only method with this path; else AttributeError."""
    path, _, method_name = name.rpartition(".")
    instance = state.objects.get(path)
    if instance is None:
        raise AttributeError(f"{type(state.objects['']).__name__} has no object {path!r}")
    found = _BUILT_IN_READS.get(method_name) or layout(type(instance)).methods.get(method_name)
    if found is None or not found[0].readonly:
        raise AttributeError(
            f"the node's {type(instance).__name__} has no read-only method {method_name!r}"
        )
    return instance, *found


def run_read(state: State, name: str, args: list[Any], kwargs: dict[str, Any]) -> Any:
    """Run the read-only method with this path, on what the log has made of the object."""
    instance, spec, method = find_read(state, name)
    if spec.listing and not args and not kwargs:
        return method(instance)  # It takes the lock only briefly.
    if is_built_in(type(instance)) or spec.name in _BUILT_IN_READS:
        return read_here(state, method, instance, *args, **kwargs)
    with state.lock:
        restore(state)
        with Watch(state, is_fresh=True):
            return read_here(state, method, instance, *args, **kwargs)


def _place(instance: Stateful) -> Place:
    assert isinstance(instance._raftd, Place)
    return instance._raftd


def _attribute(instance: Stateful, name: str) -> list[Any]:
    """Return ``["", value]``; or ``[marker, None]`` for an object or a deleted private one.

    Raises:
        AttributeError: It is not stored.
    """
    state, path = _place(instance)
    row = state.row_of(path, name)
    if row is None and "." in name:  # A client may name the attribute of a nested object.
        owner, _, last = join(path, name).rpartition(".")
        if (state.row(owner) or b"").startswith(OBJECT):
            row = state.row_of(owner, last)
    if row is not None and (row.startswith(OBJECT) or (row == DELETED and name[:1] == "_")):
        return [row.decode(), None]
    if row is None or row == DELETED:
        raise AttributeError(f"{type(instance).__name__!r} object has no attribute {name!r}")
    # From the row, because the host program may have changed its copy in place.
    return ["", getattr(instance, name) if row.startswith(b"@") else decode(row)]


def _node(instance: Stateful) -> list[int]:
    """Return the id of the node, and the cluster version."""
    machine = _place(instance).state.machine
    return [machine.node_id, machine.cluster_version]


def _schemas(instance: Stateful) -> list[Any]:
    """Return the id of the recorded schemas, and those that a client needs."""
    state = _place(instance).state
    return [state.schemas_id, of_records(state.schemas)]


def _changes(instance: Stateful, since: int | None) -> list[Any]:
    """Return a revision and the public changes after ``since``, which are None if not kept."""
    state, path = _place(instance)
    history = state.history
    calls = [] if since is None else history.after(since)
    if not calls:
        return [history.revision if calls is None or since is None else since, calls]
    found = [
        [revision, kind, at[len(path) :].lstrip("."), key, decode(value)]
        for revision, changes in calls
        for kind, at, key, value in changes
        if is_below(at, path) and at.rpartition(".")[2][:1] != "_"
    ]
    return [calls[-1][0], found]


ATTRIBUTE: Final = MethodSpec(_attribute, "@attribute", "name", readonly=True)
CHANGES: Final = MethodSpec(_changes, "@changes", "since", readonly=True)
NODE: Final = MethodSpec(_node, "@node", "", readonly=True)
SCHEMAS: Final = MethodSpec(_schemas, "@recorded", "", readonly=True)

_BUILT_IN_READS: Final = {
    spec.name: (spec, spec.function) for spec in (ATTRIBUTE, CHANGES, NODE, SCHEMAS)
}
