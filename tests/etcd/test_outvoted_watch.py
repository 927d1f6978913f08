"""A watch that is open gets no change from the moment at which its member is outvoted."""

import asyncio

import pytest

from raftd.service.changes import ChangeReader
from raftwire import AdminError, Code
from raftwire.proto.kv_pb2 import KvWatch
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import b64


def test_unread_changes_are_withheld(short_dir):
    async def watch():
        async with node_in_this_loop(short_dir, fsync="unsafe-never") as port:
            service, wanted = port.backend.service, KvWatch(key=b"k", start_revision=1)
            reader = ChangeReader(port.backend.machine, service.pages, service.notifier, wanted)
            await port.post("kv/put", {"key": b64(b"k"), "value": b64(b"before")})
            assert [event.kv.value for event in reader.read().events] == [b"before"]
            await port.post("kv/put", {"key": b64(b"k"), "value": b64(b"after")})
            port.backend.member.consensus.set_outvoted(1)
            for read in (reader.read, reader.read_if_short):
                with pytest.raises(AdminError) as refusal:
                    read()
                assert refusal.value.code == Code.OUTVOTED

    asyncio.run(watch())
