"""No request keeps the event loop for long. Work is counted in calls, which no load changes."""

import asyncio
import copy
import json
import sys

from raftd.etcd.call import LONG_READS_MAX, EtcdCall
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import b64

STEP_CALLS_MAX = 30_000
"""Calls of functions, Python's and C's, in one step: a few milliseconds."""

KEYS = 6000
ALL = {"key": b64("k/"), "range_end": b64("k0")}


def test_no_request_keeps_the_event_loop_for_long(short_dir, monkeypatch):
    calls, step = [], EtcdCall._step

    def counted(*arguments):
        def count(frame, event, argument):
            calls[-1] += event in ("call", "c_call")

        calls.append(0)
        sys.setprofile(count)
        try:
            step(*arguments)
        finally:
            sys.setprofile(None)

    async def run():
        async with node_in_this_loop(short_dir) as port:
            revision = await port.fill(KEYS)
            await port.post("kv/deleterange", {"key": b64("k/0"), "range_end": b64("k/1")})
            monkeypatch.setattr(EtcdCall, "_step", counted)
            found = await port.post("kv/range", ALL | {"revision": revision})
            assert len(found["kvs"]) == KEYS
            order = {"revision": revision, "sort_target": "VALUE", "sort_order": "DESCEND"}
            found = await port.post("kv/range", ALL | order | {"limit": 2000})
            assert [each["value"] for each in found["kvs"]] == [
                b64(f"{n:05}") for n in range(KEYS - 1, KEYS - 2001, -1)
            ]
            compare = ALL | {"target": "VERSION", "version": 1}
            counting = {"request_range": ALL | {"count_only": True}}
            found = await port.post("kv/txn", {"compare": [compare], "success": [counting] * 20})
            assert found["responses"][19]["response_range"]["count"] == str(KEYS * 9 // 10)

    asyncio.run(run())
    assert sum(calls) > 20 * STEP_CALLS_MAX
    assert max(calls) < STEP_CALLS_MAX


def test_short_requests_make_no_task(short_dir):
    async def run():
        async with node_in_this_loop(short_dir) as port:
            put = {"key": b64("k"), "lease": (await port.post("lease/grant", {"TTL": 60}))["ID"]}
            made = []

            def factory(loop, work, **options):
                made.append(work)
                return asyncio.Task(work, loop=loop, **options)

            asyncio.get_running_loop().set_task_factory(factory)
            await port.post("kv/put", put)
            await port.post("kv/range", {"key": b64("k")})
            await port.post("kv/txn", {"success": [{"request_put": put}]})
            await port.post("kv/deleterange", {"key": b64("k")})
            renewed = await port.post("lease/keepalive", {"ID": put["lease"]})
            assert renewed["result"]["TTL"] == "60"
            assert made == []

    asyncio.run(run())


def test_long_reads_of_a_client_take_turns_also_when_some_are_given_up(short_dir):
    async def run():
        async with node_in_this_loop(short_dir) as port:
            await port.fill(2000)
            begun = [port.begin("kv/range", ALL) for _ in range(3 * LONG_READS_MAX)]
            await port.post("kv/range", {"key": b64("k")})  # By now all have been confirmed.
            assert port.backend.long_reads
            for pending, _ in begun[::2]:
                pending.cancel()
            for _, replied in begun[1::2]:
                assert len(json.loads((await replied).body)["kvs"]) == 2000
            assert not port.backend.long_reads

    asyncio.run(run())


def test_a_long_read_ends_when_a_snapshot_replaces_the_state(short_dir, monkeypatch):
    async def run():
        async with node_in_this_loop(short_dir) as port:
            await port.fill(2000)
            _, replied = port.begin("kv/range", ALL)
            await port.post("kv/range", {"key": b64("k")})
            hosted = port.backend.member.applier.hosted["kv"]
            monkeypatch.setattr(hosted, "reader", copy.copy(hosted.reader))
            assert (await replied).status == 503

    asyncio.run(run())


def test_at_cluster_version_1_no_key_looks_absent_either(short_dir):
    async def run():
        async with node_in_this_loop(short_dir, max_cluster_version="1") as port:
            revision = await port.fill(1000)
            put, read = {"request_put": {"key": b64("k/new")}}, {"request_range": ALL}
            for steps, at, count in (
                ([read, put], 0, 1000),
                ([put, read], 1, 1001),
                ([read], 0, 1001),
            ):
                found = await port.post("kv/txn", {"success": steps})
                assert len(found["responses"][at]["response_range"]["kvs"]) == count
            past = {"request_range": ALL | {"revision": revision}}
            assert (await port.post("kv/txn", {"success": [past]}))["succeeded"]
            refused = await port.begin("kv/txn", {"success": [put, past]})[1]
            assert refused.status == 501
            assert b"cluster version 2" in refused.body
            missing = await port.begin("kv/put", {"key": b64("k"), "lease": 7})[1]
            assert json.loads(missing.body)["message"] == "etcdserver: requested lease not found"

    asyncio.run(run())
