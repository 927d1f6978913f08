"""Lease renewals need no task, and are limited and cancelled like requests that have one."""

import asyncio
import contextlib

import pytest

from raftd.service.access import User
from raftd.service.budget import Account
from raftd.service.member_requests import MemberRequests
from raftd.service.relay import InProcessCaller
from raftwire import AdminError, Code
from raftwire.admin import Request
from raftwire.limits import ADMIN_TASKS_READER_MAX
from raftwire.proto.kv_pb2 import KvCommand
from tests.bench.engines import Bench

LEASE, TTL = 7, 600


def caller_of(service, *, limited=False):
    return InProcessCaller(service.answers, User(0, 0, "rw"), Account(limited=limited))


def leases(request_id=1, *, renew=True):
    return Request(id=request_id, leases={"ids": [LEASE, LEASE + 1], "renew": renew})


@contextlib.asynccontextmanager
async def leader_and_follower(folder):
    bench = Bench(folder, settings={"heartbeat": "6s", "election_timeout": "60s"})
    try:
        async with asyncio.timeout(60):
            await bench.lead()
            leader, follower = (server.service for _, server in bench.members[:2])
            leader.member.peers.requests[2] = MemberRequests(leader, 2)
            grant = KvCommand(lease_grant={"id": LEASE, "ttl": TTL}).SerializeToString()
            leader.serve(
                caller := caller_of(leader),
                Request(id=1, state_machine="kv", propose={"data": grant}),
            )
            await caller.answer()
            yield leader, follower
    finally:
        bench.close()


def test_a_renewal_makes_no_task_at_the_leader_or_through_a_follower(short_dir):
    async def run():
        async with leader_and_follower(short_dir) as services:
            made = []

            def factory(loop, work, **options):
                made.append(work)
                return asyncio.Task(work, loop=loop, **options)

            asyncio.get_running_loop().set_task_factory(factory)
            for service in services:
                service.serve(caller := caller_of(service), leases())
                times = (await caller.answer()).leases.leases
                assert [(each.id, each.left_ms) for each in times] == [
                    (LEASE, TTL * 1000),
                    (LEASE + 1, 0),
                ]
            assert made == []

    asyncio.run(run())


def test_lease_requests_count_against_the_limit_until_they_are_answered_or_cancelled(short_dir):
    async def run():
        async with leader_and_follower(short_dir) as services:
            for service in services:
                caller = caller_of(service, limited=True)
                for number in range(1, ADMIN_TASKS_READER_MAX + 2):
                    service.serve(caller, leases(number, renew=False))
                with pytest.raises(AdminError) as refused:
                    await caller.answer()
                assert refused.value.code == Code.OVERLOADED
                for number in range(2, ADMIN_TASKS_READER_MAX + 1):
                    service.serve(caller, Request(id=1000, cancel={"id": number}))
                    assert (await caller.answer()).cancel.found
                assert (await caller.answer()).id == 1
                while any(each._tasks for each in services):  # noqa: ASYNC110  (nothing signals it)
                    await asyncio.sleep(0)
                service.serve(caller, leases(2000))
                assert (await caller.answer()).id == 2000

    asyncio.run(run())
