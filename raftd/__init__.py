"""raftd: a Raft node with a durable log, as a daemon or inside a Python program.

Each folder is one subject. It imports only those before it in this list:

version.py        the version
failpoints.py     crash points for tests
telemetry/        log lines, named events, durations
open_files.py     the limit of open files, and the reserve for storage and peers
storage/          the log, the key-value store below it, the identity of the data
config/           options, their values, the daemon's settings, reloading them
state_machine/    the interface for plug-ins, applying entries, idempotency keys, ``kv``, ``log``
transport/        sockets, TLS, frames between members
consensus/        the loop that owns the Raft core: proposals, reads, flushes, admission, health
duties/           periodic work beside the loop: clock, cluster version, leases, compaction, space
membership/       the other members, their addresses, membership changes
snapshot/         format, creating, sending, receiving, installing
legacy/           data of release 0.1a: migration, its entries, its backups
wiring.py         the parts around the Raft loop, connected; shared with the simulator
member.py         all of the above in one object: a member of a cluster
offline/          work on the data of a stopped node, recovery
service/          requests of clients: rights, budgets, forwarding, answers; the Unix socket
process/          watchdog, systemd, memory
web/              metrics, probes, the live page; the HTTP server
etcd/             the API of etcd on the client port
bootstrap.py      opening the data directory, or creating one; the request handlers
objects/          objects whose methods run on every member
replicated_object.py  the released import path of objects/
embed/            the node inside another program
testing/          a cluster for the tests of such programs
check_ports.py    checks that the addresses of the settings are free
check_config.py   checks of the settings against the host's files and groups
next_start.py     repeats those checks while the daemon runs
daemon.py         the daemon: a member with signals, systemd and web pages
cli.py            the command ``raftd``
"""

import atexit
import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

from raftd.version import __version__ as __version__

if TYPE_CHECKING:
    from raftd.config.daemon_config import ConfigError as ConfigError
    from raftd.embed import (
        BlockingNode as BlockingNode,
        Node as Node,
        NodeOptions as NodeOptions,
        SharedNode as SharedNode,
        Term as Term,
    )
    from raftd.objects import (
        BoundMethod as BoundMethod,
        Change as Change,
        ChangesLost as ChangesLost,
        Delivery as Delivery,
        MethodFailed as MethodFailed,
        ObjectClient as ObjectClient,
        QueueEmpty as QueueEmpty,
        Replicated as Replicated,
        ReplicatedCounter as ReplicatedCounter,
        ReplicatedDict as ReplicatedDict,
        ReplicatedQueue as ReplicatedQueue,
        ReplicatedSet as ReplicatedSet,
        Watch as Watch,
        call_version as call_version,
        readonly as readonly,
        replicated as replicated,
        storable as storable,
    )
    from raftd.state_machine.interface import (
        ApplyContext as ApplyContext,
        CannotApply as CannotApply,
        CommandRefused as CommandRefused,
        Reader as Reader,
        StateMachine as StateMachine,
    )
    from raftwire.errors import AdminError as AdminError

_MODULES = {
    "raftd.config.daemon_config": ("ConfigError",),
    "raftd.embed": ("BlockingNode", "Node", "NodeOptions", "SharedNode", "Term"),
    "raftd.objects": (
        "BoundMethod",
        "Change",
        "ChangesLost",
        "Delivery",
        "MethodFailed",
        "ObjectClient",
        "QueueEmpty",
        "Replicated",
        "ReplicatedCounter",
        "ReplicatedDict",
        "ReplicatedQueue",
        "ReplicatedSet",
        "Watch",
        "call_version",
        "readonly",
        "replicated",
        "storable",
    ),
    "raftd.state_machine.interface": (
        "ApplyContext",
        "CannotApply",
        "CommandRefused",
        "Reader",
        "StateMachine",
    ),
    "raftwire.errors": ("AdminError",),
}
"""The public names of each module; each module is loaded when one of its names is first used."""

if not TYPE_CHECKING:  # Or type checkers would accept any name.
    __all__ = [name for names in _MODULES.values() for name in names]

    def __getattr__(name: str) -> Any:
        for module, names in _MODULES.items():
            if name in names:
                value = globals()[name] = getattr(import_module(module), name)
                return value
        if name == "testing":
            return import_module("raftd.testing")
        raise AttributeError(f"module 'raftd' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return [*__all__, "__version__"]


@atexit.register  # At import, so that it runs after the program's handlers, which may use a node.
def _close_nodes() -> None:
    if (host := sys.modules.get("raftd.embed.host")) is not None:
        host.close_nodes()
