"""The end of a listener."""

import asyncio
import socket

from raftd.transport.listen import serve


def test_a_connection_in_the_turn_of_the_stop_logs_no_error(caplog):
    async def main():
        listener = socket.create_server(("127.0.0.1", 0))
        accepting = serve(listener, lambda sock, _: sock.close())
        await asyncio.sleep(0)
        with socket.create_connection(listener.getsockname()):
            asyncio.get_running_loop().call_soon(accepting.cancel)
            await asyncio.wait([accepting])

    asyncio.run(main())
    assert not caplog.records
