"""Membership requests report what really happened, also when two of them race."""

import asyncio

import pytest

import raftd
from raftctl.ports import free_port
from raftd.consensus.causes import Cause, Problem, State
from raftd.membership.planned import PlannedChange
from raftwire import AdminError
from raftwire.errors import Code
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change

PATIENCE = 30.0


def on_a_leader(tmp_path, test):
    """Run ``test(member)`` on the only voter of a new cluster."""

    async def main():
        async with raftd.Node(1, {1: unused()}, data_dir=tmp_path / "1") as node:
            await node.ready(timeout=PATIENCE)
            await test(node._member)

    asyncio.run(main())


def hold_steps(monkeypatch, held):
    """Let every step of a change wait, or none."""
    waits = (
        {1: Problem(Cause.MEMBER_LAGGING, State.DEGRADED, "is held by the test", member=1)}
        if held
        else {}
    )
    monkeypatch.setattr(PlannedChange, "_obstacles", lambda *_: waits)


def unused():
    return f"127.0.0.1:{free_port()}"


async def record(member, **request):
    return await member.membership.record(Change(**request), PATIENCE)


async def carry_out(member, **request):
    reply = await record(member, **request)
    await complete(member, reply, **request)


async def complete(member, reply, **request):
    deadline = asyncio.get_running_loop().time() + PATIENCE
    await member.membership.outcomes.complete(Change(**request), reply, deadline)


def test_a_change_that_becomes_ready_during_its_abort_is_not_made(tmp_path, monkeypatch):
    async def test(member):
        planned = member.membership.planned
        hold_steps(monkeypatch, True)
        await record(member, kind=Change.ADD_LEARNER, id=2, addr=unused())

        def command(request):
            hold_steps(monkeypatch, False)
            planned.close()
            asyncio.get_running_loop().call_soon(planned._poll)
            return PlannedChange.command(planned, request)

        monkeypatch.setattr(planned, "command", command)
        await record(member, kind=Change.ABORT)
        assert await member.consensus.until(
            planned.is_settled, asyncio.get_running_loop().time() + PATIENCE
        )
        assert member.consensus.raft.prs.ids() == (1,)

    on_a_leader(tmp_path, test)


def test_a_finalize_that_was_rolled_back_fails_although_the_voters_match(tmp_path, monkeypatch):
    async def test(member):
        await carry_out(member, kind=Change.BEGIN, voters=[1], learners=[2], addrs={2: unused()})
        hold_steps(monkeypatch, True)
        finalizing = await record(member, kind=Change.FINALIZE)
        await record(member, kind=Change.ABORT)
        with pytest.raises(AdminError, match="ended by another request"):
            await complete(member, finalizing, kind=Change.FINALIZE)

    on_a_leader(tmp_path, test)


@pytest.mark.parametrize("kind", [Change.ABORT, Change.SET_ADDR])
def test_the_expected_configuration_is_always_checked(tmp_path, monkeypatch, kind):
    async def test(member):
        hold_steps(monkeypatch, True)
        await record(member, kind=Change.ADD_LEARNER, id=2, addr=unused())
        request = {"kind": kind, "id": 1, "addr": unused(), "unsafe": True, "expect_config": 999}
        with pytest.raises(AdminError, match="not 999"):
            member.membership.checks.describe(Change(**request))
        with pytest.raises(AdminError, match="not 999"):
            await record(member, **request)

    on_a_leader(tmp_path, test)


def test_a_refused_change_changes_no_address(tmp_path):
    async def test(member):
        before = unused()
        await carry_out(member, kind=Change.ADD_LEARNER, id=2, addr=before)
        with pytest.raises(AdminError) as refused:
            await record(member, kind=Change.CHANGE, voters=[1, 2], addrs={2: unused()})
        assert refused.value.code == Code.UNSAFE_RECONFIG
        assert "Errno" not in refused.value.message
        assert member.applier.addresses[2] == before

    on_a_leader(tmp_path, test)


def test_the_address_of_a_member_that_is_removed_meanwhile_is_not_set(tmp_path, monkeypatch):
    async def test(member):
        await carry_out(member, kind=Change.ADD_LEARNER, id=2, addr=unused())
        hold_steps(monkeypatch, True)
        removing = await record(member, kind=Change.REMOVE, id=2)

        async def slow_probe(node_id, address):
            hold_steps(monkeypatch, False)
            await complete(member, removing, kind=Change.REMOVE, id=2)

        monkeypatch.setattr(member.membership._reach, "check", slow_probe)
        with pytest.raises(AdminError, match="not a member"):
            await record(member, kind=Change.SET_ADDR, id=2, addr=unused())

    on_a_leader(tmp_path, test)
