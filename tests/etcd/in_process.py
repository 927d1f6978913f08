"""One node in the event loop of a test, and its JSON gateway without HTTP."""

import asyncio
import contextlib
import json

from raftctl.ports import free_port
from raftd.bootstrap import open_member
from raftd.config.daemon_config import load
from raftd.etcd.call import Backend
from raftd.etcd.gateway import Gateway
from raftd.telemetry.logger import new_log
from raftd.transport.tls import PLAINTEXT
from raftd.web.server import Request
from tests.etcd.servers import b64


class Port:
    def __init__(self, backend):
        self.backend, self._gateway = backend, Gateway(backend)

    def begin(self, path, body):
        replied = asyncio.get_running_loop().create_future()
        text = body if isinstance(body, str) else json.dumps(body)
        pending = self._gateway.answer(Request("POST", f"/v3/{path}", body=text.encode()))
        pending.reply = replied.set_result
        return pending, replied

    async def post(self, path, body):
        answer = await self.begin(path, body)[1]
        assert answer.status == 200, answer.body
        return json.loads(answer.body)

    async def fill(self, count):
        for first in range(0, count, 1000):
            numbers = [f"{n:05}" for n in range(first, first + 1000)]
            puts = [{"request_put": {"key": b64(f"k/{n[::-1]}"), "value": b64(n)}} for n in numbers]
            for half in (puts[:500], puts[500:]):
                found = await self.post("kv/txn", {"success": half})
        return found["header"]["revision"]


@contextlib.asynccontextmanager
async def node_in_this_loop(folder, **options):
    settings = {
        "node_id": "1",
        "peers": f"1=127.0.0.1:{free_port()}",
        "data_dir": str(folder / "data"),
        "state_machine": "kv",
        "client_listen": f"127.0.0.1:{free_port()}",
        "insecure_clients": True,
        **options,
    }
    member, admin = await open_member(load(settings, {}), PLAINTEXT, new_log(), print)
    try:
        member.start()
        await member.peers.connect()
        async with asyncio.timeout(200):
            while not member.consensus.is_leader:
                await member.consensus.changed()
            yield Port(Backend(admin.service, member.applier.hosted["kv"].machine))
    finally:
        member.stop()
        await member.close(clean=True)
