"""A node stops cleanly while a refused client has not yet closed its TLS connection."""

from raftwire.frame import encode_frame
from tests.harness.secured import Secured

# A second close() detaches the protocol. Later releases of Python then skip the abort.
ABORT_OF_PYTHON_3_11_2 = """
from asyncio.sslproto import _SSLProtocolTransport as Transport
def abort(self, original=Transport.abort):
    assert self._ssl_protocol is not None
    original(self)
Transport.abort = abort
"""


def test_a_refused_client_does_not_fail_the_stop():
    with Secured(1, "--loop", "asyncio") as cluster:
        cluster[1].customize(ABORT_OF_PYTHON_3_11_2)
        cluster.start()
        with cluster.frames("admin") as client:
            client.sock.sendall(encode_frame(b"\xff" * 8))
            assert client.receive().error.code == "INVALID_REQUEST"
            assert cluster[1].terminate() == 0
