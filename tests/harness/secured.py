"""A cluster with mutual TLS and client ports, and connections to them in raw frames."""

import contextlib
import socket
import ssl

from raftwire.frame import FrameDecoder, encode_frame
from raftwire.proto.admin_pb2 import Response
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, Cluster
from tests.harness.remote import secure


class Secured(Cluster):
    def __init__(self, size=3, *options):
        super().__init__(size, *options)
        self.tls, self.ports = secure(self, cluster="blue", client=("admin", "--admin"))

    def issue(self, name, *options):
        return raftctl("tls", "issue-client", name, "--dir", self.tls, *options)

    def url(self, node_id):
        return f"https://127.0.0.1:{self.ports[node_id]}"

    def files(self, name):
        """Return the certificate files of a client, as raftwire.Client takes them."""
        stem = self.tls / f"client-{name}"
        return {"cacert": f"{self.tls}/ca.crt", "cert": f"{stem}.crt", "key": f"{stem}.key"}

    def context(self, name):
        files = self.files(name)
        context = ssl.create_default_context(cafile=files["cacert"])
        if name:
            context.load_cert_chain(files["cert"], files["key"])
        return context

    def frames(self, name, node_id=1):
        context = self.context(name)
        context.set_alpn_protocols(["raftwire"])
        sock = socket.create_connection(("127.0.0.1", self.ports[node_id]), DEADLINE)
        return contextlib.closing(Frames(context.wrap_socket(sock, server_hostname="127.0.0.1")))


class Frames:
    """A connection that sends requests as they are, and repeats none."""

    def __init__(self, sock):
        self.sock = sock
        self._decoder = FrameDecoder(2**24)
        self._answers = []
        self._last_id = 0

    def close(self):
        self.sock.close()

    def send(self, request):
        self._last_id += 1
        request.id, request.deadline_ms = self._last_id, int(DEADLINE * 500)
        self.sock.sendall(encode_frame(request.SerializeToString()))
        return request.id

    def receive(self):
        """Return the next answer; None if the node has closed the connection."""
        while not self._answers:
            if not (data := self.sock.recv(65536)):
                return None
            self._answers += self._decoder.feed(data)
        return Response.FromString(self._answers.pop(0))

    def ask(self, request):
        """Return the first answer to a request, or the error that ends the connection."""
        request_id = self.send(request)
        while (answer := self.receive()).id not in (request_id, 0):
            pass
        return answer
