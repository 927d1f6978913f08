"""A program that embeds a node, calls its objects, and writes down each call and its end.

    python program.py KIND MODULES --OPTION VALUE ...

KIND is the class of the node, MODULES are those of the objects, and the options are raftd's. It
also runs under release 0.2.0. SIGTERM closes the node.
"""

import asyncio
import itertools
import json
import logging
import os
import random
import signal
import sys
import threading
import time
from contextlib import AsyncExitStack, contextmanager, suppress
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path

import raftd

CALL_TIMEOUT = 4.0
"""Shorter than some faults, so that calls end with unknown outcomes."""

_PAUSE = 0.15
_BURSTS = (1, 1, 2, 8)
"""Calls at a time. They share a log entry, unless they go through a SharedNode's socket."""


def shown(value):
    """Return a text that shows the types and the order in a value, except the order of a set."""
    if isinstance(value, set | frozenset):
        return f"{type(value).__name__}({sorted(map(shown, value))})"
    if type(value) in (list, tuple):
        return f"{type(value).__name__}({', '.join(map(shown, value))})"
    if type(value) is dict:
        return f"dict({shown([list(pair) for pair in value.items()])})"
    return repr(value)


def returned(result):
    return "returned", result[0], shown(result)


def raised(error):
    if isinstance(error, raftd.AdminError):
        return str(error.outcome), None, str(error)
    if isinstance(error, TypeError):
        return "unstorable", None, str(error)
    position = error.args[0] if error.args and type(error.args[0]) is int else None
    return "raised", position, f"{type(error).__name__}{shown(error.args)}"


class Caller:
    def __init__(self, modules, objects, folder):
        self._modules, self._objects = modules, objects
        self._name = f"{os.getpid()}.{time.monotonic_ns()}"
        self._numbers = itertools.count()
        # Not buffered, so a line outlasts a kill.
        self._history = os.open(
            folder / f"{self._name}.calls", os.O_WRONLY | os.O_CREAT | os.O_APPEND
        )

    def _note(self, call, *end):
        os.write(self._history, json.dumps([call, time.monotonic(), *end]).encode() + b"\n")

    @contextmanager
    def _call(self):
        """Yield a method, its arguments, and a function that takes its result."""
        name = random.choice(list(self._modules))
        call = f"{name}/{self._name}.{next(self._numbers)}"
        method, *arguments = self._modules[name].draw(random.Random(call))
        results = []
        self._note(call)
        try:
            yield getattr(self._objects[name], method), [call, *arguments], results.append
        except Exception as error:
            self._note(call, *raised(error))
        else:
            self._note(call, *returned(*results))

    def in_thread(self):
        while True:
            with self._call() as (method, arguments, take):
                take(method.blocking(*arguments))
            time.sleep(random.random() * _PAUSE)

    async def in_loop(self):
        async def one():
            with self._call() as (method, arguments, take):
                take(await method.aio(*arguments))

        while True:
            await asyncio.gather(*(one() for _ in range(random.choice(_BURSTS))))
            await asyncio.sleep(random.random() * _PAUSE)


def options_of(words):
    options = {
        flag[2:].replace("-", "_"): value for flag, value in zip(*[iter(words)] * 2, strict=True)
    }
    options["id"] = int(options["id"])
    if "peers" in options:
        pairs = (peer.split("=") for peer in options["peers"].split(","))
        options["peers"] = {int(member): address for member, address in pairs}
    options.pop("loop", None)  # The program chooses the event loop.
    return options


def follow_the_faulty_host(kind, flag):
    """Let a class go wrong while every put does; see tests/harness/faulty.py."""
    right = kind._enter

    def enter(self, call):
        with suppress(FileNotFoundError):
            self.position += not flag.read_bytes()
        return right(self, call)

    kind._enter = enter


async def main(kind, names, *words):
    modules = {name: import_module(name) for name in names.split(",")}
    if flag := os.environ.get("FAULTY_HOST_FLAG"):
        for module in modules.values():
            follow_the_faulty_host(module.make, Path(flag))
    objects = {name: module.make() for name, module in modules.items()}
    options = options_of(words)
    node = getattr(raftd, kind)(**options, objects=objects, call_timeout=CALL_TIMEOUT)
    caller = Caller(modules, objects, Path(options["data_dir"]).parent)
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with AsyncExitStack() as stack:
        if kind == "BlockingNode":
            stack.enter_context(node)
        else:
            await stack.enter_async_context(node)
        threading.Thread(target=caller.in_thread, daemon=True).start()
        calling = asyncio.create_task(caller.in_loop())
        await stop.wait()
        calling.cancel()


class JsonLines(logging.Formatter):
    """Writes events as the daemon does: recoveries are timed by its starts and links."""

    def format(self, record):
        moment = datetime.fromtimestamp(record.created, UTC)
        line = {"timestamp": f"{moment:%Y-%m-%dT%H:%M:%S.%fZ}", "level": record.levelname.lower()}
        match record.args:
            case (str(event), dict(values)) if not record.exc_info:
                line |= {"event": event, **values}
            case _:
                line["event"] = super().format(record)
        return json.dumps(line, default=repr)


if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).parent))
    handler = logging.StreamHandler()
    handler.setFormatter(JsonLines())
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    asyncio.run(main(*sys.argv[1:]))
