"""Handles forks and the exit of a process that embeds a node."""

import ctypes
import os
import socket
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftd.config.daemon_config import DaemonConfig
from raftd.storage.data_dir import forget_locks
from raftwire.values import split_address

at_exit: Final[dict[object, Callable[[], None]]] = {}
"""Closes each node that runs in a thread; `raftd` calls them when the program ends."""

after_fork: Final[dict[object, Callable[[], None]]] = {}
"""Disables each running node in a forked child."""


_database_pids: Final[set[int]] = set()
"""The process, this one or an ancestor, that has opened a database."""

_pid = os.getpid()
"""The process to which `at_exit` and `after_fork` belong."""


def check_may_start() -> None:
    """Raise RuntimeError if the server that runs this program would break a node's threads."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id"):
        return
    master = uwsgi.masterpid()
    will_fork = master == os.getpid() if master else uwsgi.numproc > 1
    if will_fork and not uwsgi.worker_id():
        raise RuntimeError(
            "uWSGI has not forked its workers yet, and they would hang if a node ran now: give"
            " uWSGI --lazy-apps, or call start() in a function with @uwsgidecorators.postfork"
        )
    if not getattr(uwsgi, "has_threads", True):
        raise RuntimeError("a node needs threads: give uWSGI --enable-threads")


def claim_database() -> None:
    """Record that this process is about to open a node's data.

    Raises:
        RuntimeError: It was forked from a process that had done so. RocksDB would wait for ever for
            its threads, which a child does not have. Or as `check_may_start`.
    """
    notice_fork()
    check_may_start()
    if _database_pids - {os.getpid()}:
        raise RuntimeError(
            "this process was forked from one that had started a node, so it cannot start one:"
            " fork before the first start(), or use the start method spawn or forkserver"
        )
    _database_pids.add(os.getpid())


_libc: Final = ctypes.CDLL(None)

_exit_time: Final = ctypes.c_int64()
"""The C library sets it when the process calls ``exit``."""


def watch_exit() -> None:
    """Make `is_exiting` true before any of the exit handlers that are registered so far runs."""
    leak(_exit_time)
    # Not a handler in Python, which has usually ended by then.
    with suppress(AttributeError):
        _libc["__cxa_atexit"](_libc.time, ctypes.byref(_exit_time), None)


def is_exiting() -> bool:
    """Return whether the C library's exit handlers have begun, which end RocksDB's threads.

    uWSGI ends Python from such a handler. Closing a database would then wait for ever.
    """
    return bool(_exit_time.value)


def leak(owned: object) -> None:
    """Keep an object for as long as the process lives: a database in it is never closed."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(owned))


def close_nodes() -> None:
    notice_fork()
    while at_exit:
        at_exit.popitem()[1]()


def notice_fork() -> None:
    """Disable the parent's nodes, if this is a new process.

    A fork in C runs none of Python's hooks, so each way into a node calls this too.
    """
    global _pid  # noqa: PLW0603
    if _pid != os.getpid():
        _pid = os.getpid()
        at_exit.clear()
        if after_fork:
            forget_locks()
        while after_fork:
            after_fork.popitem()[1]()


os.register_at_fork(after_in_child=notice_fork)


def abandon(owned: object, config: DaemonConfig, parent: int) -> None:
    """Disable the database and sockets that a forked child has inherited from its parent's node.

    The database must not be closed by the child, which would write to it. The sockets must not stay
    open: after the parent's end they would keep its addresses in use, and its clients waiting.
    """
    leak(owned)
    # RocksDB's static destructors would join threads that the child lacks, and crash it at exit.
    if hasattr(_libc, "on_exit"):
        _libc.on_exit(_libc._exit, None)
    host, port = split_address(config.listen)
    # The admin socket keeps the temporary name under which it was bound.
    admin_name = f".{config.admin_socket.name[:40]}.{parent}"
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/dev/fd")):
        address = _local_address(descriptor)
        if isinstance(address, str):
            is_ours = os.path.basename(address) == admin_name
        else:
            is_ours = isinstance(address, tuple) and address[1] == port and _is_at(host, address[0])
        if is_ours:
            # Not closed: objects of the parent still have the number, which must not be reused.
            os.dup2(null, descriptor, inheritable=False)
    os.close(null)


def _local_address(descriptor: int) -> object:
    with suppress(OSError):
        if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
            blocking = os.get_blocking(descriptor)
            sock = socket.socket(fileno=descriptor)
            try:
                return sock.getsockname() if sock.type == socket.SOCK_STREAM else None
            finally:
                sock.detach()
                # A default timeout has changed the mode, which the parent shares.
                if socket.getdefaulttimeout() is not None:
                    os.set_blocking(descriptor, blocking)
    return None


def _is_at(listen_host: str, bound: str) -> bool:
    """Return whether a socket at the address ``bound`` can be one of a node at ``listen_host``."""
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):
            packed = socket.inet_pton(family, listen_host)
            return not any(packed) or socket.inet_ntop(family, packed) == bound
    return True  # A host name.
