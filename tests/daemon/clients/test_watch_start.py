"""A watch can start before its first ``next``."""

import asyncio
import subprocess
import sys

import pytest

from raftwire import AdminError, AsyncClient, Client, Code
from raftwire._transport._connection import Connection
from raftwire._transport._waits import Waits
from raftwire.streams import Items
from tests.harness.processes import DEADLINE


def test_a_blocking_watch_starts_when_it_is_made(client):
    before = client.kv.put("made", "before").revision
    changes = client.kv.watch("made", timeout=DEADLINE)
    assert changes.revision == before
    for value in "12":
        client.kv.put("made", value)
    with changes:
        assert [next(changes).kv.value for _ in range(2)] == [b"1", b"2"]
    assert list(changes) == []


def test_an_asyncio_watch_starts_when_it_is_entered_or_told(single):
    async def main():
        async with AsyncClient(single, timeout=DEADLINE) as client:
            await client.kv.put("entered", "before")
            told = [await client.kv.watch("entered").start() for _ in range(12)]
            async with client.kv.watch("entered") as entered:
                await client.kv.put("entered", "after")
                await told[0].start()  # A second start does not move it.
                return {(await anext(changes)).kv.value for changes in (entered, *told)}

    assert asyncio.run(asyncio.wait_for(main(), DEADLINE)) == {b"after"}


def test_errors_are_raised_by_the_start_and_the_iteration(short_dir):
    changes = Client(short_dir / "absent", timeout=0.2).kv.watch("k")
    for use in (changes.start, changes.__enter__, changes.__next__):
        with pytest.raises(AdminError, match="no such socket"):
            use()


@pytest.mark.parametrize("use", [next, Items.start])
@pytest.mark.parametrize("own", [None, 100], ids=["the client's", "its own"])
def test_a_failed_start_and_the_first_use_share_one_timeout(short_dir, monkeypatch, use, own):
    now = 0.0

    def sleep(_, seconds):
        nonlocal now
        now += seconds

    for module in ("client", "_transport._base", "_transport._attempts"):
        monkeypatch.setattr(f"raftwire.{module}.monotonic", lambda: now)
    monkeypatch.setattr(Waits, "sleep", sleep)
    client = Client(short_dir / "absent", timeout=5 if own else 100)
    for idle, seconds in ((0, 100), (1000, 200)):
        began, changes = now, client.kv.watch("k", timeout=own)
        now += idle
        with pytest.raises(AdminError, match="no such socket"):
            use(changes)
        assert now - began - idle == pytest.approx(seconds, abs=2)


@pytest.mark.parametrize("iterator", [aiter, lambda changes: changes], ids=["aiter", "itself"])
def test_a_cancelled_watch_says_where_to_start_again(single, iterator):
    async def main():
        async with AsyncClient(single, timeout=DEADLINE) as client:
            async with client.kv.watch("cancelled") as watch:
                changes = iterator(watch)
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0):
                        await anext(changes)
                await client.kv.put("cancelled", "missed")
                with pytest.raises(AdminError) as raised:
                    await anext(changes, None)
            assert await anext(changes, None) is None
            revision = int(raised.value.details["revision"])
            return await anext(client.kv.watch("cancelled", start_revision=revision + 1))

    assert asyncio.run(main()).kv.value == b"missed"


@pytest.mark.parametrize("use", [next, list])
@pytest.mark.parametrize("kind", ["watch", "range"])
@pytest.mark.parametrize("iterator", [enumerate, lambda items: items], ids=["enumerate", "itself"])
@pytest.mark.parametrize("place", [(Connection, "read"), (Waits, "attach")], ids=["wait", "start"])
def test_an_interrupted_iteration_must_start_again(client, monkeypatch, kind, use, iterator, place):
    def interrupt(*_):
        raise KeyboardInterrupt

    with getattr(client.kv, kind)("interrupted") as stream:
        items = iterator(stream)
        monkeypatch.setattr(*place, interrupt)
        with pytest.raises(KeyboardInterrupt):
            use(items)
        with pytest.raises(AdminError) as raised:
            use(items)
    assert raised.value.code == Code.CANCELLED
    assert list(items) == []


def test_closing_a_generator_closes_the_watch_that_it_yields_from(client):
    changes = client.kv.watch("delegated", timeout=DEADLINE)
    client.kv.put("delegated", "1")
    client.kv.put("delegated", "2")

    def delegate():
        yield from changes

    next(generator := delegate())
    generator.close()
    assert next(changes, None) is None


def test_an_iterator_that_is_closed_before_its_first_item_is_empty(client):
    (changes := iter(client.kv.watch("unread"))).close()
    assert list(changes) == []


TWO_READERS = """
import sys, threading, raftwire

def read_meanwhile(frame, event, _):
    if event == "call" and frame.f_code.co_name == "_check_not_interrupted":
        (other := threading.Thread(target=list, args=(pairs,))).start()
        other.join()

pairs = iter(raftwire.Client(sys.argv[1]).kv.range("nothing"))
sys.setprofile(read_meanwhile)
assert list(pairs) == []
"""


def test_two_threads_reach_the_end_of_an_iteration_together(single):
    """In development mode, Python crashes at each use of freed memory."""
    command = [sys.executable, "-X", "dev", "-c", TWO_READERS, single]
    subprocess.run(command, check=True, timeout=DEADLINE)
