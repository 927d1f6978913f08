"""The calls of a seed through each way to an object, on real nodes, compared with plain Python."""

import asyncio
import tempfile
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import raftd
from raftd.testing.ports import ReservedPort
from tests.objects import observe, programs
from tests.objects.run import Calls, Difference, described, require_equal

STEPS = 16
WITHOUT = ("upgrade",)
_QUICK = {"heartbeat": 0.01, "election_timeout": 0.05, "fsync": "unsafe-never"}


@contextmanager
def _node(options, make):
    root = make()
    with asyncio.Runner() as runner:
        node = raftd.Node(objects={"root": root}, **options)
        runner.run(node.start())
        try:
            runner.run(node.ready())
            yield root, lambda method, *args: runner.run(method.aio(*args))
        finally:
            runner.run(node.close())


def _blocking(method, *args):
    return method(*args)


@contextmanager
def _blocking_node(options, make):
    root = make()
    with raftd.BlockingNode(objects={"root": root}, **options) as node:
        node.ready()
        yield root, _blocking


@contextmanager
def _shared_node(options, make):
    root = make()
    with raftd.SharedNode(objects={"root": root}, **options):
        yield root, _blocking


@contextmanager
def _object_client(options, make):
    with _blocking_node(options, make), raftd.ObjectClient(options["admin_socket"]) as client:
        yield client.connect(make(), "root"), _blocking


@contextmanager
def _no_node(options, make):
    yield make(), _blocking


PATHS = {
    "Node": _node,
    "BlockingNode": _blocking_node,
    "SharedNode": _shared_node,
    "ObjectClient": _object_client,
    "no node": _no_node,
}


def run(seed, without=()):
    """Raise `Difference` unless all paths give the results of the oracle, and of each other."""
    seen = {}
    for name, path in PATHS.items():
        calls = Calls(seed, (*without, *WITHOUT), cluster_version=3)
        try:
            seen[name] = _run_path(calls, path)
        except Difference as error:
            raise Difference(f"through {name}: {error}") from None
    if any(each != seen["Node"] for each in seen.values()):
        raise Difference(f"the paths differ: {seen}")


def _run_path(calls, path):
    module = programs.load(calls.code, raftd)
    if "types" in calls.features:
        programs.declare(module)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftd-")))
        port = ReservedPort()
        stack.callback(port.release)
        options = {"id": 1, "peers": {1: port.address}, "data_dir": folder / "data", **_QUICK}
        options["admin_socket"] = folder / "socket"
        root, invoke = stack.enter_context(path(options, module.Root))
        handles, seen = {}, []
        for step in range(STEPS):
            for at, kind in calls.oracle.paths():
                handles[at, kind] = _follow(root, at)
            name, arguments = calls.draw()
            at, dot, method = name.rpartition(".")
            bound = next(
                getattr(handle, method)
                for (where, kind), handle in handles.items()
                if where == at + dot and _has(kind, method)
            )
            got = described(partial(invoke, bound, *arguments(module)), name)
            # Without a node this reaches the caller as it is.
            calls.check(name, arguments, "refused" if got == "RecursionError" else got)
            if step % 4 == 3:
                seen.append(_read(calls, root, invoke))
        return seen


def _has(kind, method):
    if kind in programs.COLLECTIONS:
        return any(call.startswith(f"{method}(") for call in programs.COLLECTIONS[kind])
    return method in programs.METHODS


def _follow(instance, path):
    for name in path.split(".")[:-1]:
        instance = getattr(instance, name)
    return instance


def _read(calls, root, invoke):
    expected, (looked, order) = observe.show(calls.oracle.root), invoke(root.look)
    reads = {"look": looked, "peek": invoke(root.peek)[0], "getter": root.getter()}
    for how, found in reads.items():
        require_equal(f"{how} reads, and plain Python", found, expected)
    return order
