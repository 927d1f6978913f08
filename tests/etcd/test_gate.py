"""No method of etcd's API answers without asking the gate."""

import asyncio

from google.protobuf.message import Message

from raftd.etcd.api import METHODS
from raftd.etcd.call import EtcdCall
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.service.access import Role, User
from raftd.service.budget import Account
from tests.etcd.in_process import node_in_this_loop

VALID = {"key": b"k", "name": b"n", "leader": {"key": b"k", "rev": 1}, "ID": 7, "TTL": 5}


async def outcome(port, role, serve, request):
    """Return the response of a method, or the status of its error."""
    call = EtcdCall(port.backend, User(0, 0, role, "app"), Account(limited=False), None)
    try:
        return await call.invoke(serve, request)
    except EtcdError as error:
        return error.status


def test_every_method_refuses_a_user_without_rights(short_dir):
    async def run():
        async with node_in_this_loop(short_dir) as port:
            found = {}
            for method in METHODS:
                fields = method.request.DESCRIPTOR.fields_by_name
                request = method.request(**{k: v for k, v in VALID.items() if k in fields})
                if method.serve is not None:
                    name = method.grpc_path.rpartition("/")[2]
                    found[name] = await outcome(port, Role.NONE, method.serve, request)
            return found

    found = asyncio.run(run())
    assert found.pop("Authenticate") == Status.FAILED_PRECONDITION  # It refuses everyone.
    assert found == dict.fromkeys(found, Status.PERMISSION_DENIED)
    assert len(found) > 15


def test_a_method_that_forgets_the_gate_cannot_answer(short_dir):
    def forgetful(call, request):
        call.answer(pb.RangeResponse())

    def careful(call, request):
        call.read([], lambda: forgetful(call, request))

    async def run():
        async with node_in_this_loop(short_dir) as port:
            assert await outcome(port, Role.READER, forgetful, pb.Empty()) == Status.INTERNAL
            assert isinstance(await outcome(port, Role.READER, careful, pb.Empty()), Message)

    asyncio.run(run())
