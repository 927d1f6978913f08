"""Handles forks and the exit of a process that embeds a node."""

import ctypes
import os
import socket
import stat
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftd.config.daemon_config import DaemonConfig
from raftwire.values import split_address

at_exit: Final[dict[object, Callable[[], None]]] = {}
"""Closes each node that runs in a thread; `raftd` calls them when the program ends."""

after_fork: Final[dict[object, Callable[[], None]]] = {}
"""Disables each running node in a forked child."""


_database_pids: Final[set[int]] = set()
"""The process, this one or an ancestor, that has opened a database."""


def claim_database() -> None:
    """Record that this process is about to open a node's data.

    Raises:
        RuntimeError: It was forked from a process that had done so. RocksDB would wait for ever for
            its threads, which a child does not have.
    """
    if _database_pids - {os.getpid()}:
        raise RuntimeError(
            "this process was forked from one that had started a node, so it cannot start one:"
            " fork before the first start(), or use the start method spawn or forkserver"
        )
    _database_pids.add(os.getpid())


def close_nodes() -> None:
    while at_exit:
        at_exit.popitem()[1]()


def _in_child() -> None:
    at_exit.clear()
    while after_fork:
        after_fork.popitem()[1]()


os.register_at_fork(after_in_child=_in_child)


def abandon(owned: object, config: DaemonConfig, parent: int) -> None:
    """Disable the database and sockets that a forked child has inherited from its parent's node.

    The database must not be closed by the child, which would write to it. The sockets must not stay
    open: after the parent's end they would keep its addresses in use, and its clients waiting.
    """
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(owned))
    # RocksDB's static destructors would join threads that the child lacks, and crash it at exit.
    libc = ctypes.CDLL(None)
    if hasattr(libc, "on_exit"):
        libc.on_exit(libc._exit, None)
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
