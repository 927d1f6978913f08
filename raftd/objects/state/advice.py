"""The warnings about private attributes in reads and setters; each is logged once."""

from collections.abc import Callable
from functools import lru_cache

from raftd.objects.format import log
from raftd.objects.format.calls import join
from raftd.objects.state.state import State


def label(name: object) -> str:
    """Return a key of ``vars`` as text; its ``repr`` could fail, block or show a secret."""
    return name if isinstance(name, str) else f"<{type(name).__name__} key>"


def where(state: State, path: str, name: str) -> str:
    """Return the name of an attribute in a warning."""
    return f"{type(state.objects['']).__name__}.{join(path, label(name))}"


def give(warn: Callable[..., None], state: State, path: str, name: str, *more: str) -> None:
    """Warn of an attribute, unless no thread of a node would call the log's handlers.

    This one holds the object's lock, for which a handler that formats the object may be waiting.
    """
    if not state.link.is_stopped:
        warn(where(state, path, name), *map(label, more))


@lru_cache(1024)
def warn_of_cost(where: str) -> None:
    log.warning(
        "each read-only method that uses %s compares a large object in it, to notice a change; if"
        " no replicated method changes it, name it in local= of the class",
        where,
    )


@lru_cache(1024)
def warn_of_read(where: str) -> None:
    log.warning(
        "%s has changed during a read-only method, so calls and linearizable reads may get its"
        " former value; unless it is a cache of stored data, name it in local= of the class",
        where,
    )


@lru_cache(1024)
def warn_of_unsaved(where: str, names: str) -> None:
    log.warning(
        "an object in %s has changed and cannot be reset, so linearizable reads see what a"
        " read-only method has done to %s, and a snapshot may not reset it; if that object is part"
        " of the same cache, replace it by a list or a dict, otherwise name it in local=",
        where,
        names,
    )


@lru_cache(1024)
def warn_of_reset(where: str) -> None:
    log.warning(
        "the cached property %s is reset with the private attributes that reads fill beside it; if"
        " it is not a cache, make it private and name it in local= of the class; if it"
        " has a cursor, keep that inside its value, or in a private attribute that is not in"
        " local= and that only read-only and replicated methods change",
        where,
    )


@lru_cache(1024)
def warn_of_trace(where: str) -> None:
    log.warning(
        "a read-only method or a setter has changed %s, which is taken to belong to this process,"
        " so calls on this member see the change; members differ if a call clears it or depends on"
        " it; if it is a cache of stored data, invalidate it by an assignment, otherwise name it in"
        " local= of the class",
        where,
    )


@lru_cache(1024)
def warn_of_setter(where: str, name: str) -> None:
    log.warning(
        "the setter of %s has changed %s outside a call, which no replicated method will see; set"
        " it in a replicated method, or name it in local= of the class",
        where,
        name,
    )


@lru_cache(1024)
def warn_of_bypass(where: str) -> None:
    log.warning(
        "a read-only method has assigned %s, which cannot be reset because the class's"
        " __setattr__ does not call super().__setattr__; if it is part of a cache, keep all"
        " parts in one dict, otherwise name it in local= of the class",
        where,
    )
