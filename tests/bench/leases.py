"""As many leases as a cluster allows end together, while it serves a lock and a writer."""

import asyncio
import math
import time

from raftd.state_machine.kv.machine import LEASES_MAX
from raftwire import AdminError, AsyncClient, kv
from raftwire.limits import LEASES_PER_REQUEST_MAX
from tests.bench.cluster import ELECTION_TIMEOUT_S, Cluster
from tests.bench.machine import BenchError
from tests.bench.workloads import FILL_BATCH, for_each

GONE_SECONDS = 30
PUT_SECONDS = ELECTION_TIMEOUT_S / 4
"""The aims: all leases are gone so long after their time, and no put takes longer than this."""

_TTL = 20
_LOCK_TTL = 5
_GIVE_UP_SECONDS = 300


def expiry(folder, scale, say):
    """Return how the end of the leases went; each has a key, and one more holds a lock."""
    count = math.ceil((LEASES_MAX - 1) * scale)
    with Cluster(folder) as nodes:
        try:
            return asyncio.run(_expiry(nodes, count, say))
        except AdminError as error:
            raise BenchError(f"a request failed: {error}") from None


def _batches(items, size):
    return [items[start : start + size] for start in range(0, len(items), size)]


async def _renew(client, leases):
    for batch in _batches(leases, LEASES_PER_REQUEST_MAX):
        if not all((await client.kv.renew(*batch)).values()):
            raise BenchError("a lease has ended before its time")


async def _grant(client, count, say):
    """Return leases with one key each; those made first are renewed while the others are made."""
    leases, renewed = [], time.monotonic()
    while len(leases) < count:
        say(f"granting leases: {len(leases):,} of {count:,}")
        more = range(min(2000, count - len(leases)))
        granted = await for_each(lambda _: client.kv.grant(_TTL), more)
        puts = [kv.put(f"leased/{lease:x}", b"", lease=lease) for lease in granted]
        await for_each(lambda batch: client.kv.txn([], batch), _batches(puts, FILL_BATCH))
        leases += granted
        if time.monotonic() - renewed > _TTL / 4:
            renewed = time.monotonic()
            await _renew(client, leases)
    return leases


async def _write(client, latencies):
    while True:
        began = time.monotonic()
        await client.kv.put("probe", b"")
        latencies.append(time.monotonic() - began)
        await asyncio.sleep(0.01)


async def _hold(client, held):
    async with client.lock("other", ttl=_LOCK_TTL):
        held.set()
        await asyncio.Event().wait()


async def _any_left(client, last):
    # A range steps over all deleted keys, which would be a load of its own four times a second.
    if await client.kv.get(f"leased/{last:x}") is not None:
        return True
    return [pair async for pair in client.kv.range("leased/", limit=1, keys_only=True)]


async def _expiry(nodes, count, say):
    async with (
        AsyncClient(nodes.socket(nodes.leader()), timeout=30) as client,
        AsyncClient(nodes.sockets, timeout=30) as other,
    ):
        leases = await _grant(client, count, say)
        term, held, latencies = (await client.status()).term, asyncio.Event(), []
        holder = asyncio.create_task(_hold(other, held))
        await asyncio.wait_for(held.wait(), 30)
        renewing = time.monotonic()
        await _renew(client, leases)
        renewed = time.monotonic()
        writer = asyncio.create_task(_write(other, latencies))
        say(f"waiting for {count:,} leases to end")
        while await _any_left(client, max(_batches(leases, LEASES_PER_REQUEST_MAX)[-1])):
            if time.monotonic() > renewed + _TTL + _GIVE_UP_SECONDS:
                raise BenchError(f"leases are left {_GIVE_UP_SECONDS} s after their time")
            await asyncio.sleep(0.25)
        gone = time.monotonic() - renewed - _TTL
        elections = (await client.status()).term - term
        kept, writing = not holder.done(), not writer.done()
        holder.cancel()
        writer.cancel()
        _, failure = await asyncio.gather(holder, writer, return_exceptions=True)
    if not writing:
        raise BenchError(f"a put failed while the leases ended: {failure}")
    met = gone <= GONE_SECONDS and not elections and kept and max(latencies) <= PUT_SECONDS
    return {
        "leases": count,
        "their times end within, s": round(renewed - renewing, 2),
        "all are gone after the last time, s": round(gone, 2),
        "elections": elections,
        "another lock was kept": kept,
        "slowest put, ms": round(max(latencies) * 1000),
        f"aim ({GONE_SECONDS} s, no election, lock kept, {PUT_SECONDS * 1000:g} ms)": (
            "met" if met else "not met"
        ),
    }
