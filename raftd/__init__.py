"""raftd: a Raft node with a durable log, as a daemon or inside a Python program.

Each folder is one subject. It imports only what stands before it in this list:

version.py        the version
failpoints.py     crash points for tests
telemetry/        log lines, named events, durations
storage/          the log, the key-value store below it, the identity of the data
config/           options, their values, the daemon's settings, reloading them
state_machine/    the interface for plug-ins, applying entries, client keys, ``kv``, ``log``
transport/        sockets, TLS, frames between members
consensus/        the loop that owns the Raft core: proposals, reads, flushes, admission, compaction
membership/       the other members, their addresses, membership changes
snapshot/         format, making, sending, receiving, installing
member.py         all of the above in one object: a member of a cluster
offline/          work on the data of a stopped node, recovery
service/          requests of clients: rights, budgets, forwarding, answers; the Unix socket
process/          watchdog, systemd, memory
web/              metrics, probes, the live page; the HTTP server
etcd/             the API of etcd on the client port
bootstrap.py      opening the data directory, or making one; what serves requests
objects/          objects whose methods run on every member
replicated_object.py  the released import path of objects/
embed/            the node inside another program
check_config.py   what only shows when files and groups of the host are looked at
daemon.py         the daemon: a member with signals, systemd and web pages
cli.py            the command ``raftd``
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from raftd.version import __version__ as __version__

if TYPE_CHECKING:
    from raftd.config.daemon_config import ConfigError
    from raftd.embed import BlockingNode, Node, Term
    from raftd.replicated_object import (
        MethodFailed,
        Replicated,
        ReplicatedCounter,
        ReplicatedDict,
        ReplicatedQueue,
        replicated,
    )
    from raftd.state_machine.interface import ApplyContext, CommandRefused, Reader, StateMachine
    from raftwire.errors import AdminError

_HOMES = {
    "raftd.embed": ("BlockingNode", "Node", "Term"),
    "raftd.replicated_object": (
        "MethodFailed", "Replicated", "ReplicatedCounter", "ReplicatedDict", "ReplicatedQueue",
        "replicated",
    ),
    "raftd.state_machine.interface": ("ApplyContext", "CommandRefused", "Reader", "StateMachine"),
    "raftd.config.daemon_config": ("ConfigError",),
    "raftwire.errors": ("AdminError",),
}  # fmt: skip
"""Where the public names are; each module is loaded when one of its names is first used."""

__all__ = [
    "AdminError", "ApplyContext", "BlockingNode", "CommandRefused", "ConfigError", "MethodFailed",
    "Node", "Reader", "Replicated", "ReplicatedCounter", "ReplicatedDict", "ReplicatedQueue",
    "StateMachine", "Term", "replicated",
]  # fmt: skip


def __getattr__(name: str) -> Any:
    for home, names in _HOMES.items():
        if name in names:
            value = globals()[name] = getattr(import_module(home), name)
            return value
    raise AttributeError(f"module 'raftd' has no attribute {name!r}")


def __dir__() -> list[str]:
    return [*__all__, "__version__"]
