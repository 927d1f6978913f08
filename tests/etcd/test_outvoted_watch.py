"""A watch or a read that has begun gets no data from the moment at which its member is outvoted."""

import asyncio

import pytest

from raftd.etcd.call import LONG_READS_MAX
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


@pytest.mark.sample(1)
@pytest.mark.parametrize("serializable", [False, True])
def test_long_reads_end_whether_they_run_or_wait(short_dir, serializable):
    async def read():
        async with node_in_this_loop(short_dir, fsync="unsafe-never") as port:
            await port.fill(5000)
            wanted = {"key": b64("k"), "range_end": b64("l"), "serializable": serializable}
            replies = [port.begin("kv/range", wanted)[1] for _ in range(4 * LONG_READS_MAX)]
            _, waiting = await asyncio.wait(replies, return_when=asyncio.FIRST_COMPLETED)
            port.backend.member.consensus.set_outvoted(1)
            assert {answer.status for answer in await asyncio.gather(*waiting)} == {503}
            assert not port.backend.long_reads

    asyncio.run(read())
