"""The allowed imports between packages, raft <- raftwire <- {raftd, raftctl}, and folders."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from tests.repo.tree import Module, imports, modules, within

#: Modules that would make the core depend on a clock, disk, network or logging framework.
IO = (
    "asyncio",
    "time",
    "datetime",
    "socket",
    "ssl",
    "select",
    "selectors",
    "os",
    "pathlib",
    "subprocess",
    "signal",
    "threading",
    "multiprocessing",
    "concurrent",
    "logging",
    "secrets",
    "uuid",
    "click",
    "rocksdict",
    "httptools",
    "uvloop",
)


class Rule(NamedTuple):
    """Modules in ``packages`` except ``but`` import nothing in ``never`` except ``save``."""

    packages: tuple[str, ...]
    never: tuple[str, ...]
    but: tuple[str, ...] = ()
    save: tuple[str, ...] = ()


REAL: Final = (
    "tests.harness.certificates",
    "tests.harness.ctl",
    "tests.harness.fake_node",
    "tests.harness.false_peer",
    "tests.harness.faulty",
    "tests.harness.forking",
    "tests.harness.loops",
    "tests.harness.processes",
    "tests.harness.proxied",
    "tests.harness.remote",
    "tests.harness.secured",
    "tests.harness.snapshot_proxy",
    "tests.harness.strace",
    "tests.harness.users",
)
"""Modules that run real daemons with clocks and sockets. The simulator does not load them."""

CONNECTIONS: Final = (
    "raftwire.endpoints",
    "raftwire._transport",
    "raftwire._locks",
    "raftwire.async_lock",
    "raftwire.lease",
)
"""The modules of the clients that use sockets, threads or clocks."""

OBJECTS: Final = ("format", "state", "calling", "apply")

RULES = {
    "the source root is not imported": Rule(
        ("raft", "raftwire", "raftd", "raftctl", "tests"), ("common",)
    ),
    "the product does not import its tests": Rule(
        ("raft", "raftwire", "raftd", "raftctl"),
        ("tests", "pytest", "hypothesis"),
        but=("raftd.testing",),
    ),
    "the core has no I/O": Rule(("raft",), IO),
    "the core does not import the other packages": Rule(
        ("raft",), ("raftwire", "raftd", "raftctl")
    ),
    "progress imports only configurations and errors": Rule(
        ("raft.progress",),
        ("raft",),
        save=(
            "raft.progress",
            "raft.errors",
            "raft.eraftpb",
            "raft.logger",
            "raft.util",
        ),
    ),
    "raftwire does not import daemon and client": Rule(
        ("raftwire",), ("raftd", "raftctl", "click", "rocksdict")
    ),
    "raftwire imports only messages from the core": Rule(
        ("raftwire",), ("raft",), save=("raft.eraftpb", "raft.proto")
    ),
    "clients of the admin socket do not load the core": Rule(
        ("raftwire",), ("raft",), but=("raftwire.peer", "raftwire.proto")
    ),
    "the codecs have no I/O": Rule(
        ("raftwire",),
        (*IO, "raftwire.client", "raftwire.aio", "raftwire.lock"),
        but=(
            "raftwire.client",
            "raftwire.credentials",
            "raftwire.aio",
            "raftwire.lock",
            "raftwire.paths",
            "raftwire._folders",
            *CONNECTIONS,
        ),
        # Keys are random, and the package imports its clients for type checkers.
        save=("os.urandom", "raftwire.client", "raftwire.aio", "raftwire.lock"),
    ),
    "the blocking client has no event loop": Rule(
        ("raftwire",),
        ("asyncio",),
        but=(
            "raftwire.aio",
            "raftwire.lock",
            "raftwire.async_lock",
            "raftwire._locks._async_keeper",
            "raftwire._transport._link",
            "raftwire._transport._selector",
            "raftwire._transport._pool",
        ),
    ),
    **{
        f"objects/{folder} imports only the folders before it": Rule(
            (f"raftd.objects.{folder}",),
            ("raftd.objects",),
            save=tuple(f"raftd.objects.{name}" for name in OBJECTS[: position + 1]),
        )
        for position, folder in enumerate(OBJECTS)
    },
    "ready has no I/O": Rule(
        ("raftd.consensus.ready",),
        (*IO, "raftwire", "raftd", "raftctl", "google"),
    ),
    "the daemon does not import the client": Rule(("raftd",), ("raftctl",)),
    "the client does not import the daemon": Rule(("raftctl",), ("raftd", "raft")),
    "the client starts fast": Rule(("raftctl",), ("asyncio", "rocksdict")),
    "one module parses the daemon's arguments": Rule(
        ("raftd",),
        ("click",),
        but=("raftd.cli", "raftd.__main__", "raftd.storage.cluster_settings"),
    ),
    "one module uses RocksDB": Rule(
        ("raftd",),
        ("rocksdict",),
        but=(
            "raftd.storage.rocksdb",
            "raftd.storage.rocksdb_opening",
            "raftd.storage.rocksdb_options",
            "raftd.storage.rocksdb_salvage",
            "raftd.storage.rocksdb_scans",
            "raftd.storage.rocksdb_space",
        ),
    ),
    "what the simulator runs has no clock, socket or thread": Rule(
        (
            "raftd.consensus.ready",
            "raftd.state_machine.applier",
            "raftd.state_machine.sessions",
            "raftd.storage.log_store",
            "raftd.storage.keys",
            "raftd.storage.kvstore",
            "tests.harness.memory_store",
            "raftd.state_machine",
        ),
        ("asyncio", "time", "datetime", "socket", "select", "threading", "concurrent", "signal"),
        but=("raftd.state_machine.stack",),  # Its caller waits for its thread, so nothing overlaps.
    ),
    "the harness has no clock, socket or thread": Rule(
        ("tests.harness", "tests.simulation.engine"),
        ("asyncio", "time", "datetime", "socket", "threading", "concurrent"),
        but=REAL,
        # The simulated event loop has real futures and tasks.
        save=tuple(
            f"asyncio.{name}"
            for name in [
                "Future",
                "Task",
                "all_tasks",
                "sleep",
                "_get_running_loop",
                "_set_running_loop",
            ]
        ),
    ),
    "the simulator starts no process": Rule(
        ("tests.simulation", "tests.harness"),
        REAL,
        but=REAL,
    ),
}


@pytest.mark.parametrize("name", list(RULES))
def test_layers(name: str) -> None:
    rule = RULES[name]
    broken = [
        f"{module.label}:{found.line} imports {found.module}"
        for module in modules()
        if within(module.name, *rule.packages) and not within(module.name, *rule.but)
        for found in imports(module)
        if within(found.module, *rule.never) and not within(found.module, *rule.save)
    ]
    assert not broken, f"{name}:\n" + "\n".join(broken)


@pytest.mark.parametrize("name", list(RULES))
def test_every_rule_names_existing_modules(name: str) -> None:
    names = {module.name for module in modules()}
    for package in (*RULES[name].packages, *RULES[name].but):
        if package != "raftwire.proto":  # Generated modules are not in the list.
            assert any(within(found, package) for found in names), f"{package} does not exist"


def test_the_folders_of_raftd_import_only_folders_before_them() -> None:
    import raftd

    assert raftd.__doc__ is not None
    order = re.findall(r"^([a-z_]+)(?:/|\.py)  ", raftd.__doc__, re.MULTILINE)
    found = {module.name.split(".")[1] for module in modules() if module.name.startswith("raftd.")}
    assert found - {"__main__", "deploy"} == set(order), (
        "the map in raftd/__init__.py is not complete"
    )
    broken = [
        f"{module.label}:{each.line} imports {each.module}"
        for module in modules()
        if within(module.name, *(f"raftd.{folder}" for folder in order))
        for each in imports(module)
        if (names := each.module.split("."))[0] == "raftd"
        and len(names) > 1
        and names[1] in order
        and order.index(names[1]) > order.index(module.name.split(".")[1])
    ]
    assert not broken, "\n".join(broken)


def calls(module: Module, owner: str, *attributes: str) -> list[str]:
    return [
        f"{module.label}:{node.lineno} {owner}.{node.attr}"
        for node in ast.walk(module.tree)
        if isinstance(node, ast.Attribute)
        and isinstance(node.value, ast.Name)
        and node.value.id == owner
        and (not attributes or node.attr in attributes)
    ]


def _is_seeded(name: str) -> bool:
    return within(
        name, "raft", "raftwire", "tests.harness", "tests.simulation.engine"
    ) and not within(name, *REAL)


def test_the_core_uses_no_global_random_generator() -> None:
    drawn = [
        use
        for module in modules()
        if _is_seeded(module.name)
        for use in calls(module, "random")
        if not use.endswith(("random.Random", "random.SystemRandom"))
    ]
    drawn += [
        f"{module.label}:{found.line} {found.module}"
        for module in modules()
        if _is_seeded(module.name)
        for found in imports(module)
        if within(found.module, "random") and found.module not in ("random", "random.Random")
    ]
    assert not drawn, "pass in a random.Random instead: " + ", ".join(drawn)


def test_only_one_module_configures_logging() -> None:
    configured = [
        use
        for module in modules()
        if within(module.name, "raftd") and module.name != "raftd.telemetry.logger"
        for use in calls(module, "logging", "basicConfig")
    ]
    assert not configured


def test_the_source_root_is_not_a_package() -> None:
    assert not any(module.name == "" for module in modules()), "common/__init__.py must not exist"


def test_imports_are_read_correctly() -> None:
    source = """
import asyncio
from . import frame
from .proto import admin_pb2
from ..outer import thing
if TYPE_CHECKING:
    import rocksdict
def lazy():
    from rich.table import Table
class Body:
    import click
"""
    module = Module("raftwire.sub.code", Path("code.py"), source)
    assert sorted((found.module, found.at_import) for found in imports(module)) == [
        ("asyncio", True),
        ("click", True),
        ("raftwire.outer.thing", True),
        ("raftwire.sub.frame", True),
        ("raftwire.sub.proto.admin_pb2", True),
        ("rich.table.Table", False),
        ("rocksdict", False),
    ]
    package = Module("raftwire.sub", Path("sub/__init__.py"), "from . import frame")
    assert [found.module for found in imports(package)] == ["raftwire.sub.frame"]
    assert within("raft.core.Raft", "raft.core")
    assert not within("raftd.core", "raft")
