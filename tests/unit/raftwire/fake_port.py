"""A fake node behind TLS. It answers the client's greetings and pings itself."""

import socket
import ssl

from raftwire.admin import Response
from raftwire.limits import ALPN_PROTOCOL
from raftwire.proto.admin_pb2 import HelloReply
from tests.harness.certificates import Authority
from tests.harness.fake_node import FakeNode


class FakeCertificates:
    """A CA, and a server's context for the name localhost."""

    def __init__(self, folder, days=20, protocols=(ALPN_PROTOCOL,)):
        authority = Authority(folder)
        authority.issue(hosts=["localhost"], days=days)
        self.ca = authority.file
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(folder / "node.crt", folder / "node.key")
        self.context.set_alpn_protocols(protocols)


class FakePort(FakeNode):
    """As `FakeNode`, with a URL as its ``socket``."""

    def __init__(self, handler, certificates, cluster_id="c1"):
        def greeting(request, connection):
            if not request.HasField("hello"):
                return handler(request, connection)
            self.requests.remove(request)
            hello = Response(leader=1, cluster_id=cluster_id, hello=HelloReply(protocol_max=2))
            connection.answer(request, hello)
            return True

        super().__init__(greeting)
        self._context = certificates.context
        self._listener.close()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.socket = f"https://localhost:{self._listener.getsockname()[1]}"

    def __enter__(self):
        self._spawn(self._accept)
        return self

    def _serve(self, sock):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            secure = self._context.wrap_socket(sock, server_side=True)
        except OSError:
            return
        self._connections.append(secure)
        super()._serve(secure)
