"""The connection of one snapshot between the daemon's `Sender` and `Receiver`."""

from __future__ import annotations

from types import SimpleNamespace

from raftwire.peer import Hello, PeerFrame, check_hello, check_hello_reply, make_hello

_CHECK_SECONDS = 0.5


class SnapshotConnection:
    """The sender's end, a `Dialer`, and the receiver's, a `Connection`, in one."""

    host = ""
    transport = SimpleNamespace(set_write_buffer_limits=lambda high: None)
    flow = SimpleNamespace(progressed_within=lambda seconds: False)

    def __init__(self, sender, receiver, on_frame):
        mine = sender.peers.mine()
        self._hello = make_hello(mine, receiver.id, Hello.SNAPSHOT)
        check_hello_reply(check_hello(self._hello, receiver.peers.mine()), mine, receiver.id)
        self._sender, self._receiver, self._on_frame = sender, receiver, on_frame
        self._run = sender.world.run
        self._incarnations = {node: node.incarnation for node in (sender, receiver)}
        self._session = None
        self._open = True
        self.closed = sender.loop.create_future()
        self._watch(sender)

    def _runs(self, node):
        return node.up and node.incarnation == self._incarnations[node]

    def _at(self, node, action):
        if self._runs(node):
            node.world.perform(node.id, lambda _: action())

    def _carry(self, from_, to, size, action):
        if self._runs(from_):
            self._run.carry(from_.id, to.id, size, lambda: self._at(to, action), self._break)

    def _break(self):
        self._open = False

    def _watch(self, node):
        """Let one end notice that the connection is gone."""
        if self._open and self._runs(self._sender) and self._runs(self._receiver):
            node.loop.call_later(_CHECK_SECONDS, self._watch, node)
        elif node is self._receiver:
            self._session.lost()
        elif not self.closed.done():
            self.closed.set_result("the connection was lost")

    # -- The sender's end ----------------------------------------------------------------------

    def write(self, frame):
        if self.closed.done():
            raise ConnectionResetError("the peer closed the connection")
        if frame.HasField("offer"):
            self._sender.world.sends_state(self._sender, self._receiver, frame.offer.id)
        data = frame.SerializeToString()
        self._carry(self._sender, self._receiver, len(data), lambda: self._arrived(data))

    async def drain(self):
        pass

    def reset(self):
        self._carry(self._sender, self._receiver, 0, self._break)

    # -- The receiver's end --------------------------------------------------------------------

    def _arrived(self, data):
        if not self._open:
            return
        if self._session is None:
            self._session = self._receiver.peers.session(self._hello, self)
            self._watch(self._receiver)
        if not self._session.frame(PeerFrame.FromString(data)) and not hasattr(
            self._session, "installing"
        ):
            self._break()  # The receiver does not listen to this sender.

    def send(self, frame):
        self._carry(self._receiver, self._sender, 0, lambda: self._open and self._on_frame(frame))

    hang_up = _break

    def strike(self):
        pass

    pause = resume = strike
