"""What the clients of a row do.

A workload is a context manager that prepares the cluster and yields one step for each client; each
client repeats its step. Steps check their answers, so a system cannot be fast by being wrong.
``drivers`` is an endless iterator over the connections.
"""

import asyncio
import contextlib
import itertools
import os
import random
from functools import partial

FILL_BATCH = 100
"""Puts in one transaction while a large store is filled; etcd allows 128."""

_VALUES_BYTES = 1_000_000
_LEASE_TTL = 600
_AT_ONCE = 128
_WATCHERS_STARTING = 25


class WrongAnswer(Exception):
    """The system did not do what the step asked for."""


def key_of(number):
    return b"k%08d" % number


def _keys(options):
    """Return the keys in turn, in an order that has no locality if ``--scattered``."""
    if options.scattered:
        return (key_of(random.randrange(options.keys)) for _ in itertools.count())
    return (key_of(number % options.keys) for number in itertools.count())


def _values(options):
    """Return values that cannot be compressed, also not those of neighbouring keys together."""
    count = max(1, _VALUES_BYTES // options.size)
    return itertools.cycle([random.randbytes(options.size) for _ in range(count)])


def _steps(step, drivers, options):
    return [partial(step, next(drivers)) for _ in range(options.clients)]


def _fresh(name):
    """Return a name that no earlier run has left anything under."""
    return b"%s-%s" % (name, os.urandom(4).hex().encode())


async def for_each(action, items):
    """Return the results of an action for all items, a bounded number of them at once."""
    items, results = iter(items), []

    async def work():
        for item in items:
            results.append(await action(item))

    await asyncio.gather(*(work() for _ in range(_AT_ONCE)))
    return results


@contextlib.asynccontextmanager
async def put(drivers, options):
    keys, values = _keys(options), _values(options)
    yield _steps(lambda driver: driver.put(next(keys), next(values)), drivers, options)


@contextlib.asynccontextmanager
async def get(drivers, options):
    keys = _keys(options)

    async def step(driver):
        if await driver.get(next(keys)) is None:
            raise WrongAnswer("a key that was put is not found")

    yield _steps(step, drivers, options)


@contextlib.asynccontextmanager
async def fill(drivers, options):
    """Write ``FILL_BATCH`` keys in each step."""
    starts, values = itertools.count(0, FILL_BATCH), _values(options)

    def step(driver):
        start = next(starts)
        keys = [key_of(number % options.keys) for number in range(start, start + FILL_BATCH)]
        return driver.put_all([(key, next(values)) for key in dict.fromkeys(keys)])

    yield _steps(step, drivers, options)


@contextlib.asynccontextmanager
async def cas(drivers, options):
    """Each client replaces a key of its own if its revision is the one that it wrote last."""
    values = _values(options)

    async def client(driver):
        key = _fresh(b"cas")
        revision = await driver.revision_of_put(key, next(values))

        async def step():
            nonlocal revision
            revision = await driver.swap(key, next(values), revision)
            if not revision:
                raise WrongAnswer("a compare-and-swap failed without a competitor")

        return step

    yield await asyncio.gather(*(client(next(drivers)) for _ in range(options.clients)))


@contextlib.asynccontextmanager
async def lock(drivers, options):
    """All clients take one lock and release it at once; all but one of them wait."""
    name, holders = _fresh(b"lock"), []

    async def step(driver):
        async with driver.lock(name):
            holders.append(driver)
            await asyncio.sleep(0)
            if len(holders) > 1:
                raise WrongAnswer("two clients hold the lock")
            holders.clear()

    yield _steps(step, drivers, options)


@contextlib.asynccontextmanager
async def watch(drivers, options):
    """One client writes a key, and waits until all of ``--keys`` watchers have seen the change."""
    key, value, writer = _fresh(b"watched"), b"x" * options.size, next(drivers)
    start = await writer.revision_of_put(key, value)
    missing, seen = 0, asyncio.Event()

    async def watcher(driver):
        nonlocal missing
        async for _ in driver.watch(key, start):
            missing -= 1
            if not missing:
                seen.set()
        raise WrongAnswer("a watch has ended")

    async def step():
        nonlocal missing
        missing += options.keys
        seen.clear()
        await writer.put(key, value)
        await seen.wait()
        if missing:
            raise WrongAnswer("a watcher has seen a change twice")

    async with asyncio.TaskGroup() as group:
        watchers = []
        # Some at a time, each until it has seen the first put: connecting is not what is measured.
        while missing := min(_WATCHERS_STARTING, options.keys - len(watchers)):
            seen.clear()
            watchers += [group.create_task(watcher(next(drivers))) for _ in range(missing)]
            await seen.wait()
        yield [step]
        for task in watchers:
            task.cancel()


@contextlib.asynccontextmanager
async def keepalive(drivers, options):
    """The clients renew ``--keys`` leases in turn, one in each request."""
    first = next(drivers)
    granted = await for_each(lambda _: first.grant(_LEASE_TTL), range(options.keys))
    leases = itertools.cycle(granted)

    async def step(driver):
        if not await driver.renew(next(leases)):
            raise WrongAnswer("a lease has ended early")

    yield _steps(step, drivers, options)
    await for_each(first.revoke, granted)


WORKLOADS = {each.__name__: each for each in (put, get, fill, cas, lock, watch, keepalive)}
