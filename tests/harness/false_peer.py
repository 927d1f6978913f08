"""A false member, which sends any frame to a node: the attacks of a hostile peer."""

from __future__ import annotations

import contextlib
import encodings.idna  # noqa: F401  (user nobody cannot read the library later)
import queue
import socket
import ssl
import threading
import time
from typing import Self

from raftd.transport.checksums import is_sealed, seal_frame
from raftwire.admin import Request, Response
from raftwire.frame import FrameDecoder, encode_frame
from raftwire.peer import MAGIC, Hello, HelloReply, PeerFrame, Relay
from raftwire.proto.peer_pb2 import RelayReply
from tests.harness.processes import DEADLINE, Node


class FalsePeer:
    """Claims to be a member, accepts the connection of a node, and relays requests to it.

    Args:
        node_id: The id of the member that it claims to be.
        target: The node that it sends to.
        cluster_id: In hexadecimal.
        certificate: Files of certificate, key and CA; None: no TLS.
        address: Where to listen. Nodes connect to it if it is the address of a member.
    """

    def __init__(
        self,
        node_id: int,
        target: Node,
        cluster_id: str,
        certificate: tuple[str, str, str] | None = None,
        address: str = "127.0.0.1:0",
    ) -> None:
        self.node_id = node_id
        self.target = target
        self._cluster_id = bytes.fromhex(cluster_id)
        self._certificate = certificate
        self._replies: queue.Queue[RelayReply] = queue.Queue()
        self._accepted: list[socket.socket] = []
        self._answered = False
        self._asked = 0
        self._listener = socket.create_server(("127.0.0.1", int(address.split(":")[1])))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._listen, daemon=True).start()
        self.connection = self.connect()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for sock in (self.connection, *self._accepted):
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            sock.close()
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _protected(self, sock: socket.socket, protocol: int) -> socket.socket:
        if self._certificate is None:
            return sock
        certificate, key, authority = self._certificate
        context = ssl.SSLContext(protocol)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(authority)
        context.load_cert_chain(certificate, key)
        return context.wrap_socket(sock, server_side=protocol == ssl.PROTOCOL_TLS_SERVER)

    def connect(self) -> socket.socket:
        """Open a connection to the node without sending anything."""
        host, _, port = self.target.address.rpartition(":")
        sock = socket.create_connection((host, int(port)), timeout=DEADLINE)
        return self._protected(sock, ssl.PROTOCOL_TLS_CLIENT)

    def hello(self, sock: socket.socket | None = None, kind: Hello.Kind = Hello.RAFT) -> HelloReply:
        """Send a hello and return the reply.

        Raises:
            ConnectionError: The node closed the connection.
        """
        sock = sock or self.connection
        hello = Hello(
            magic=MAGIC,
            protocol_min=1,
            protocol_max=4,
            cluster_id=self._cluster_id,
            node_id=self.node_id,
            to_node_id=self.target.id,
            incarnation=77,
            kind=kind,
            advertise=self.address,
        )
        sock.sendall(encode_frame(hello.SerializeToString()))
        return HelloReply.FromString(next(_frames(sock)))

    def send(self, frame: PeerFrame) -> None:
        """Send a frame after the hello was accepted."""
        self.connection.sendall(encode_frame(frame.SerializeToString()))

    def ask(self, request: Request, role: str = "rw", uid: int = 0) -> Response:
        """Relay a request of a user, and return the answer."""
        # The node answers on its own connection to this peer, which may not exist yet.
        end = time.monotonic() + DEADLINE
        first = self._asked + 1
        while time.monotonic() < end:
            self._asked += 1
            relay = Relay(id=self._asked, request=request.SerializeToString(), role=role, uid=uid)
            self.send(PeerFrame(relay=relay))
            with contextlib.suppress(queue.Empty):
                while True:
                    reply = self._replies.get(timeout=2.0 if self._answered else 0.1)
                    if reply.id >= first:
                        self._answered = True
                        return Response.FromString(reply.response)
        raise AssertionError("the node has not answered")

    def _listen(self) -> None:
        while True:
            try:
                sock, _ = self._listener.accept()
                # A copy, so that the end of the test closes no socket that a thread is using.
                self._accepted.append(sock.dup())
                threading.Thread(
                    target=self._hear,
                    args=(self._protected(sock, ssl.PROTOCOL_TLS_SERVER),),
                    daemon=True,
                ).start()
            except OSError:
                return  # The end of the test.

    def _hear(self, sock: socket.socket) -> None:
        try:
            frames = _frames(sock)
            encode = seal_frame if is_sealed(next(frames)) else encode_frame
            reply = HelloReply(
                ok=True,
                protocol=4,
                cluster_id=self._cluster_id,
                node_id=self.node_id,
                incarnation=77,
            )
            sock.sendall(encode(reply.SerializeToString()))
            for frame in frames:
                parsed = PeerFrame.FromString(frame)
                if parsed.HasField("relay_reply"):
                    self._replies.put(parsed.relay_reply)
        except OSError:
            return
        finally:
            sock.close()


def _frames(sock: socket.socket):  # type: ignore[no-untyped-def]
    decoder = FrameDecoder(2**24)
    while data := sock.recv(2**16):
        yield from decoder.feed(data)
    raise ConnectionResetError("the node closed the connection")
