"""A command that is proposed without its request is one that the full check would let pass."""

import asyncio
from itertools import product

from raftd.service.access import User
from raftwire.admin import Request
from raftwire.proto.kv_pb2 import KvCommand, KvDeny, KvPut
from tests.etcd.in_process import node_in_this_loop

PUT = KvCommand(put=KvPut(key=b"p/a"))
DENY = KvCommand(deny=KvDeny(names=["other"]))


def test_only_commands_that_need_no_check_skip_it(short_dir):
    async def run():
        async with node_in_this_loop(short_dir) as port:
            access, skipped = port.backend.service.access, set()
            port.backend.machine.denied.add("denied")
            for role, name, prefix, not_after_ms, command in product(
                ("rw", "write", "ro", ""), ("app", "denied"), (b"", b"p/"), (0, 1), (PUT, DENY)
            ):
                user = User(0, 0, role, name, prefix, "1f", not_after_ms)
                if access.allows_unchanged(user, command):
                    request = Request(state_machine="kv")
                    request.propose.data = data = command.SerializeToString()
                    assert access.check(user, request) is None
                    assert (request.propose.data, request.propose.key) == (data, "")
                    skipped.add((role, name, prefix, not_after_ms, command is PUT))
            assert skipped == {("rw", "app", b"", 0, True), ("write", "app", b"", 0, True)}

    asyncio.run(run())
