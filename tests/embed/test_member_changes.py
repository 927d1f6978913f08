"""A membership change waits, is refused and is forced alike through every Python interface."""

import asyncio
from contextlib import ExitStack, contextmanager

import pytest

import raftd
import raftwire
from raftd.testing.ports import ReservedPort
from raftwire.errors import Code
from tests.harness.processes import wait_for

OPTIONS = {"fsync": "unsafe-never", "heartbeat": 0.03, "election_timeout": 0.3}


@contextmanager
def first_member(way, address, folder):
    """Run node 1, and yield a function that calls a client method in this ``way``."""
    socket = folder / "1.sock"
    settings = {"data_dir": folder / "1", "admin_socket": socket, **OPTIONS}
    with ExitStack() as stack:
        run = stack.enter_context(asyncio.Runner()).run

        def entered(manager):
            stack.callback(lambda: run(manager.__aexit__(None, None, None)))
            return run(manager.__aenter__())

        if way == "Node":
            client = entered(raftd.Node(1, {1: address}, **settings)).client
        else:
            kind = raftd.SharedNode if way == "SharedNode" else raftd.BlockingNode
            client = stack.enter_context(kind(1, {1: address}, **settings)).client
        if way == "Client":
            client = stack.enter_context(raftwire.Client(str(socket)))
        elif way == "AsyncClient":
            client = entered(raftwire.AsyncClient(str(socket)))

        def call(name, *arguments, timeout=60, **options):
            def begin():
                return getattr(client, name)(*arguments, timeout=timeout, **options)

            async def awaited():
                return await begin()

            return run(awaited()) if way in ("Node", "AsyncClient") else begin()

        yield call, run


def failure(call, *arguments, **options):
    with pytest.raises(raftd.AdminError) as caught:
        call(*arguments, **options)
    return caught.value


@pytest.mark.long
@pytest.mark.parametrize("way", ["Node", "BlockingNode", "SharedNode", "Client", "AsyncClient"])
def test_a_change_waits_is_refused_and_is_forced(way, short_dir):
    with ExitStack() as stack:
        ports = [ReservedPort() for _ in range(4)]
        for port in ports:
            stack.callback(port.release)
        one, two, three, elsewhere = (port.address for port in ports)
        call, run = stack.enter_context(first_member(way, one, short_dir))
        call("wait", "leader")

        assert call("member_add", 2, two).after.promotable == [2]
        error = failure(call, "member_add", 2, two, wait=True, timeout=0.5)
        assert error.outcome == "unknown"
        wait_for("the cause", lambda: "is not reachable" in call("member_status").waits_for[2])
        assert failure(call, "member_promote", 2).code == Code.LEARNER_LAGGING
        call("propose", b"while it waits")

        second = raftd.BlockingNode(2, data_dir=short_dir / "2", join=[one], listen=two, **OPTIONS)
        # In a thread, because node 1 may need this one's event loop to answer.
        run(asyncio.to_thread(stack.enter_context, second))
        assert call("member_add", 2, two, wait=True).after.voters == [1, 2]

        target = {"voters": [1, 2, 3], "addrs": {3: three}}
        error = failure(call, "member_change", **target)
        assert (error.code, error.outcome) == (Code.UNSAFE_RECONFIG, "not_applied")
        assert "node 3 does not answer" in error.message
        reply = call("member_change", **target, force=True)
        assert (reply.after.voters, reply.quorum_after.tolerance) == ([1, 2, 3], 0)

        assert failure(call, "member_remove", 2).code == Code.UNSAFE_RECONFIG
        assert failure(call, "member_set_addr", 3, elsewhere).code == Code.MEMBER_UNREACHABLE
        assert call("member_set_addr", 3, elsewhere, force=True).addrs[3] == elsewhere
        assert call("member_remove", 3).after.voters == [1, 2]
        call("propose", b"afterwards")
