"""Accepts connections from other nodes, checks their hello, and delivers their frames.

Connections are cheap until their hello is accepted: the first frame is limited to 1 KiB and a few
seconds, and their number is bounded. A protocol violation closes only that connection, with a
reason that is counted and logged.

Later frames may take any time, as long as they make progress. The sender is told of it by receipts
(`raftd.transport.flow`), and the receiver's owner by `Receiver.arriving`.
"""

import asyncio
import socket
from collections import Counter
from typing import Final, Protocol, cast

from raftd import open_files
from raftd.telemetry.logger import Log
from raftd.transport.checksums import SealedDecoder, is_intact, is_sealed, seal_frame
from raftd.transport.dial import tune
from raftd.transport.listen import listen
from raftd.transport.local_users import CLOSED, refuse_other_users
from raftd.transport.refusals import Refusals
from raftd.transport.tls import (
    HANDSHAKE_SECONDS,
    PLAINTEXT,
    Admission,
    Security,
    SecurityError,
    begins_with_tls,
    is_other_protocol,
    why_not,
)
from raftwire import limits
from raftwire.errors import Code, FrameError, RemoteError
from raftwire.frame import HEADER_BYTES, FrameDecoder, encode_frame
from raftwire.peer import (
    Expectations,
    Hello,
    HelloReply,
    PeerFrame,
    check_hello,
    parse_frame,
    parse_hello,
)
from raftwire.proto.peer_pb2 import Damaged
from raftwire.values import join_address

_SWEEP_INTERVAL: Final = 1.0
_STALLED_SWEEPS: Final = round(limits.FRAME_TIMEOUT_MS / 1000 / _SWEEP_INTERVAL)
"""Sweeps are counted instead of seconds: time in which this node was stopped is not its peer's."""
_MARKER_SWEEPS: Final = 2
"""The wait for the marker after a damaged frame; it may have been damaged too."""
RECEIPT_SECONDS: Final = 0.1
"""The longest interval between receipts, while a frame arrives."""
_RECEIPTS_PROTOCOL: Final = 3
_TLS_RECORD: Final = b"\x16\x03"
"""The first bytes of a TLS handshake."""
_BAN_SECONDS_MIN: Final = 0.1
_BAN_SECONDS_MAX: Final = 60.0
"""First and longest ban, in seconds, for a node that has violated the protocol."""
_FRAMES_PER_READ: Final = 100
"""Yield to other connections after this many frames in one read. uvloop reads 32 times in a row."""
_SMALL_READ_BYTES: Final = _FRAMES_PER_READ * (HEADER_BYTES + 1)
"""A read of complete frames up to this size needs no accounting. It cannot hold too many frames,
and it has emptied the socket, so it is the connection's last read in this loop iteration.
"""
_QUEUED_BYTES_MAX: Final = 16 * limits.MIB
"""Queued frames are processed once they total this many bytes. Complete frames do not count toward
the budget of partial ones, and many connections may complete a large frame at once.
"""


class Session:
    """Handles the frames of one accepted connection. The base class expects none."""

    def frame(self, frame: PeerFrame) -> bool:
        """Handle one frame; return False if it violates the protocol."""
        return False

    def lost(self) -> None:
        """Handle the end of the connection."""
        return


class Receiver(Protocol):
    """The owner of the accepted connections."""

    def mine(self) -> Expectations:
        """Return this node's identity, and what it expects of a hello."""

    def session(self, hello: Hello, connection: "Connection") -> Session:
        """Return the session that handles a new connection's frames."""

    def process_queued(self) -> None:
        """Process all frames that the sessions have queued."""

    def arriving(self, peer_id: int) -> None:
        """Note that a peer's frame is slow to arrive, but makes progress."""


class _StallTimer:
    """Counts the sweeps since a connection last received a given number of bytes."""

    def __init__(self, progress_bytes: int) -> None:
        self._progress_bytes = progress_bytes
        self._received = 0
        self.sweeps = 0

    def sweep(self, received: int, *, is_exempt: bool) -> bool:
        """Take the total of the received bytes; return whether the time has run out."""
        if is_exempt or received - self._received >= self._progress_bytes:
            self._received, self.sweeps = received, 0
        else:
            self.sweeps += 1
        return self.sweeps > _STALLED_SWEEPS


class Connection(asyncio.Protocol):
    """One accepted connection."""

    def __init__(self, inbound: "Inbound") -> None:
        self._inbound = inbound
        self._decoder: FrameDecoder | SealedDecoder = FrameDecoder(limits.HELLO_BYTES_MAX)
        self._encode = encode_frame
        self._marker_sweeps = 0
        self._session: Session | None = None
        self._transport: asyncio.Transport | None = None
        self._strikes = self.node_id = 0
        self.unfinished_since = 0.0
        self.held = 0  # Buffered bytes of a partial frame.
        self._received = 0  # All bytes that were read.
        self._hello_bytes = 0
        self._frame_timer = _StallTimer(limits.FRAME_PROGRESS_BYTES)
        self._idle_timer = _StallTimer(1)
        self.may_idle = False  # For a link or a running transfer, which its successor replaces.
        self._receipt_due = 0.0
        self._takes_receipts = self._echoes = self._paused = self._is_lost = False
        self._admission: Admission | None = None
        self.handshake: asyncio.Task[None] | None = None
        self.peer = "?"
        self.source = ""  # The IP address of the other end, known before the TLS handshake.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Check the peer's credentials, then wait for its hello."""
        transport = cast(asyncio.Transport, transport)  # uvloop's are not subclasses of it.
        is_plain = transport.get_extra_info("ssl_object") is None
        try:
            if is_plain:
                refuse_other_users(transport)
            self._admission = self._inbound.security.admit(transport, 0, self.abort)
        except SecurityError as error:
            self._inbound.count(error.reason, str(error), self.peer)
            if self._inbound.security.server is not None and error.reason != CLOSED:
                self.tls_failed(str(error), one_sided=is_plain)
            transport.abort()
            return
        self._transport = transport
        tune(transport)

    def tls_failed(self, reason: str, *, one_sided: bool) -> None:
        """Record that the other end does not use TLS as this node does."""
        now = asyncio.get_running_loop().time()
        self._inbound.refusals.tls_failed(self.source, reason, now, one_sided=one_sided)

    @property
    def host(self) -> str:
        """The IP address of the other end; empty if it is not known."""
        peer = None if self._transport is None else self._transport.get_extra_info("peername")
        return peer[0] if peer else ""

    @property
    def is_used(self) -> bool:
        """Whether anything has followed the hello, which may arrive after its dialer gave up."""
        return self._received > self._hello_bytes

    def data_received(self, data: bytes) -> None:
        """Split the bytes into frames and deliver them."""
        if self._session is None and not self._may_read_hello(data):
            return
        self._received += len(data)
        try:
            frames = self._decoder.feed(data)
            for frame in frames:
                if self._session is None:
                    self._hello(frame)
                    if self._session is None:
                        return
                elif not self._session.frame(parse_frame(frame)):
                    self.strike()
        except FrameError as error:
            self.close("bad_frame", str(error))
        except RemoteError as error:
            self.close("bad_message", str(error))
        else:
            if self.held or self._decoder.pending_bytes or len(data) > _SMALL_READ_BYTES:
                self._enforce_limits(frames)

    def _may_read_hello(self, data: bytes) -> bool:
        """Return whether to read bytes before the hello. Closes on a foreign protocol."""
        if self._transport is None:
            return False  # The connection was refused.
        if not self._decoder.pending_bytes and (other := _other_protocol(data)):
            if data.startswith(_TLS_RECORD):
                self.tls_failed("it uses TLS, and that member does not", one_sided=True)
            self.close("other_protocol", other)
            return False
        return True

    def _enforce_limits(self, frames: list[bytes]) -> None:
        """Enforce the memory and fairness limits after reading ``frames``."""
        inbound = self._inbound
        if frames:
            self.unfinished_since, self._frame_timer.sweeps = 0.0, 0
        if len(frames) > _FRAMES_PER_READ:
            self.pause()
            asyncio.get_running_loop().call_soon(self.resume)
        inbound.queued_bytes += sum(map(len, frames))
        if inbound.queued_bytes > _QUEUED_BYTES_MAX:
            inbound.queued_bytes = 0
            inbound.receiver.process_queued()
        self._count_unfinished()

    def _count_unfinished(self) -> None:
        """Account for a partial frame: its size, when it began, and its progress."""
        inbound, pending, before = self._inbound, self._decoder.pending_bytes, self.held
        inbound.held += pending - before
        self.held = pending
        if not pending:
            return
        now = asyncio.get_running_loop().time()
        self.unfinished_since = self.unfinished_since or now
        if not before:
            self._receipt_due = now + inbound.receipt_seconds
        elif now >= self._receipt_due and self._session is not None:
            self._receipt_due = now + inbound.receipt_seconds
            if self._takes_receipts:
                self.send(PeerFrame(received=self._received))
            inbound.receiver.arriving(self.node_id)
        inbound.enforce_budget()

    def has_stalled(self) -> bool:
        """Return whether a partial frame has made too little progress. Call it once a sweep."""
        return self._frame_timer.sweep(self._received, is_exempt=self._paused or not self.held)

    def is_abandoned(self) -> bool:
        """Return whether the dialer should have sent something or closed by now; once a sweep.

        A proxy may keep this half open and answer TCP's keepalives. Such connections would add up
        to their peer's limit, and lock it out.
        """
        return self._idle_timer.sweep(self._received, is_exempt=self.may_idle and self.is_used)

    def lacks_marker(self) -> bool:
        """Return whether the stream has not continued after a damaged frame; once a sweep."""
        waits = isinstance(self._decoder, SealedDecoder) and self._decoder.marker
        self._marker_sweeps = self._marker_sweeps + 1 if waits else 0
        return self._marker_sweeps > _MARKER_SWEEPS

    def ask_for_echo(self) -> None:
        """Find out whether a partial frame is slow or has lost bytes. Call it once a sweep."""
        decoder = self._decoder
        if self._echoes and isinstance(decoder, SealedDecoder) and self.held and not self._paused:
            self.send(PeerFrame(echo=decoder.expect_echo()))

    def _damaged(self, offset: int, marker: bytes) -> None:
        self._marker_sweeps = 0
        self._inbound.count_damaged(self.peer)
        self.send(PeerFrame(damaged=Damaged(offset=offset, marker=marker)))

    def _hello(self, frame: bytes) -> None:
        inbound, sealed = self._inbound, is_sealed(frame)
        if sealed and not is_intact(frame):
            # Unread: a refusal of what it seems to say could stop its sender.
            inbound.count_damaged(self.peer)
            self.abort()
            return
        self._encode = seal_frame if sealed else encode_frame
        hello = parse_hello(frame)
        reply = check_hello(hello, inbound.receiver.mine())
        certified = self._admission.name if self._admission is not None else None
        if reply.ok and certified is not None and certified.node_id != hello.node_id:
            code = Code.CERTIFICATE_MISMATCH
            reply = HelloReply(
                code=code.value,
                message=f"the hello is node {hello.node_id}'s, the certificate {certified}",
                hint=code.facts.hint,
            )
        if reply.ok and (seconds := inbound.excluded_for(hello.node_id)):
            reply = HelloReply(
                code=Code.OVERLOADED.value,
                message=f"node {hello.node_id} has sent messages that no correct node sends; it "
                f"may connect again in {seconds:.1f} s",
            )
        if reply.ok and (words := inbound.full(hello.node_id)):
            reply = HelloReply(code=Code.OVERLOADED.value, message=words)
        inbound.refusals.hello_answered(hello.node_id, reply, asyncio.get_running_loop().time())
        self.send(reply)
        if not reply.ok:
            self.close(reply.code.lower(), reply.message)
            return
        self._decoder.bytes_max = limits.PEER_FRAME_BYTES_MAX
        if sealed:
            self._decoder = SealedDecoder(
                limits.PEER_FRAME_BYTES_MAX, self._received, self._damaged
            )
        self.peer = f"node {hello.node_id}"
        self.node_id = hello.node_id
        self._hello_bytes = HEADER_BYTES + len(frame)
        self.may_idle = hello.kind == Hello.RAFT
        self._takes_receipts = reply.protocol >= _RECEIPTS_PROTOCOL
        self._echoes = hello.kind in (Hello.RAFT, Hello.SNAPSHOT)  # Others have only small frames.
        inbound.accept(self)
        self._session = inbound.receiver.session(hello, self)

    def strike(self) -> None:
        """Count a protocol violation. After a few, the peer is banned for a while."""
        self._strikes += 1
        if self._strikes == limits.STRIKES_MAX:  # The rest of this read must not double the ban.
            self._inbound.exclude(self.node_id)
            self.close("strikes", f"{self._strikes} refused messages")

    def send(self, frame: PeerFrame | HelloReply) -> None:
        """Send a reply to the dialer, for its hello or its snapshot."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(self._encode(frame.SerializeToString()))

    def pause(self) -> None:
        """Read no more until `resume`."""
        self._paused = True
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def resume(self) -> None:
        """Resume reading after `pause`."""
        self._paused = False
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def close(self, reason: str, words: str) -> None:
        """Close the connection for a reason that is counted and logged."""
        if self._transport is not None and not self._transport.is_closing():
            self._inbound.count(reason, words, self.peer)
            self.hang_up()

    def hang_up(self) -> None:
        """Close the connection after its last reply, if it is open."""
        if self._transport is None or self._transport.is_closing():
            return
        self._transport.close()
        # TLS would wait for the peer's close, and uvloop decrypts all that it sends meanwhile. By
        # the next round a refusal has reached the kernel, which still delivers it.
        asyncio.get_running_loop().call_soon(self._cut_off)

    def _cut_off(self) -> None:
        if not self._is_lost:
            self.abort()

    def abort(self, _why: str = "") -> None:
        """Close immediately and free the buffers. A reconnection is checked afresh."""
        self._decoder = FrameDecoder(limits.HELLO_BYTES_MAX)
        if self._transport is not None:
            self._transport.abort()
        elif self.handshake is not None:
            self.handshake.cancel()

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the connection."""
        self._is_lost = True
        if self._admission is not None:
            self._inbound.security.forget(self._admission)
        self._inbound.held -= self.held
        self.held = 0
        self._inbound.forget(self)
        if self._session is not None:
            self._session.lost()
            self._session = None


def _other_protocol(data: bytes) -> str:
    """Recognize TLS or HTTP in a connection's first bytes; return advice, or an empty string."""
    if data.startswith(_TLS_RECORD):
        return "it speaks TLS, this node does not: give it --tls-cert, --tls-key and --tls-ca too"
    if data.split(b" ", 1)[0] in (b"GET", b"HEAD", b"POST", b"PUT", b"OPTIONS", b"CONNECT", b"PRI"):
        return "it speaks HTTP, to a port for peers: the live page is at --metrics-listen"
    return ""


class Inbound:
    """The peer port.

    Args:
        held_max: Limits the total bytes of partial frames.
        receipt_seconds: The interval between receipts.
    """

    def __init__(
        self,
        receiver: Receiver,
        log: Log,
        security: Security = PLAINTEXT,
        held_max: int = limits.INBOUND_BYTES_MAX,
        receipt_seconds: float = RECEIPT_SECONDS,
    ) -> None:
        self.receipt_seconds = receipt_seconds
        self.receiver = receiver
        self.security = security
        self.held = 0  # Total bytes of partial frames.
        self.queued_bytes = 0
        """Bytes of complete frames received since the last `Receiver.process_queued`."""
        self._held_max = held_max
        self._log = log
        self._tasks: set[asyncio.Task[None]] = set()
        self._before_hello: dict[Connection, float] = {}
        """Connections without a hello, with the time each was opened."""
        self._accepted: set[Connection] = set()
        self._excluded: dict[int, tuple[float, float]] = {}
        """Banned nodes: when each ban ends, and its duration."""
        self._blocked: frozenset[int] = frozenset()
        self._sweeper: asyncio.TimerHandle | None = None
        self.refused: Counter[str] = Counter()
        self.refusals = Refusals()
        self.damaged = 0  # Frames that did not match their checksum.

    @property
    def accepted(self) -> int:
        """Connections with an accepted hello."""
        return len(self._accepted)

    async def listen(self, address: str) -> None:
        """Listen on ``host:port``; OSError if the address cannot be bound."""
        # Accept by hand rather than with create_server, so that a connection is counted before its
        # TLS handshake, and each handshake uses the current certificates.
        self._tasks.update(
            await listen(
                address,
                self._connected,
                lambda error: self.count("accept", error.strerror or str(error), "?"),
            )
        )
        self._sweeper = asyncio.get_running_loop().call_later(_SWEEP_INTERVAL, self._sweep)

    def _connected(self, sock: socket.socket, peer: object) -> None:
        connection = Connection(self)
        if isinstance(peer, tuple):
            host, port = peer[:2]
            connection.source = host.removeprefix("::ffff:")
            connection.peer = join_address(host, port)
        self.admit(connection)

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if task.cancelled():  # Perhaps before its first step.
                self.forget(connection)
                sock.close()

        task = asyncio.create_task(self._handshake(sock, connection), name="handshake")
        connection.handshake = task
        self._tasks.add(task)
        task.add_done_callback(ended)

    async def _handshake(self, sock: socket.socket, connection: Connection) -> None:
        try:
            plain = self.security.is_optional and not await begins_with_tls(sock, HANDSHAKE_SECONDS)
            context = None if plain else self.security.server
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: connection,
                sock,
                ssl=context,
                ssl_handshake_timeout=HANDSHAKE_SECONDS if context else None,
            )
        except Exception as error:
            self.count("tls", why_not(error), connection.peer)
            if self.security.server is not None:
                connection.tls_failed(why_not(error), one_sided=is_other_protocol(error))
            self.forget(connection)
            sock.close()

    def enforce_budget(self) -> None:
        """Close connections until the partial frames fit in their budget.

        The oldest partial frame goes first, because a healthy peer completes its frames quickly.
        """
        while self.held > self._held_max:
            oldest = min(
                (c for c in [*self._accepted, *self._before_hello] if c.held),
                key=lambda connection: connection.unfinished_since,
            )
            self.held -= oldest.held
            oldest.held = 0
            oldest.close("budget", f"unfinished frames take more than {self._held_max} bytes")
            oldest.abort()

    def admit(self, connection: Connection) -> None:
        """Register a connection that has sent no hello. If there are too many, close the oldest.

        Refusing the newest instead would let a few idle connections lock out every peer.
        """
        self._before_hello[connection] = asyncio.get_running_loop().time()
        if len(self._before_hello) > open_files.share(limits.UNAUTHENTICATED_CONNECTIONS_MAX, 32):
            oldest = next(iter(self._before_hello))
            self.count("strangers", "too many connections without a hello", oldest.peer)
            del self._before_hello[oldest]
            oldest.abort()

    def exclude(self, node_id: int) -> None:
        """Ban a node temporarily. Repeated bans double in length."""
        now = asyncio.get_running_loop().time()
        until, pause = self._excluded.pop(node_id, (0.0, 0.0))
        pause = min(2 * pause, _BAN_SECONDS_MAX) if now - until < _BAN_SECONDS_MAX else 0.0
        pause = pause or _BAN_SECONDS_MIN
        self._excluded[node_id] = (now + pause, pause)
        if len(self._excluded) > limits.PEER_CONNECTIONS_MAX:
            del self._excluded[next(iter(self._excluded))]

    def excluded_for(self, node_id: int) -> float:
        """Return the remaining seconds of a node's ban."""
        until, _ = self._excluded.get(node_id, (0.0, 0.0))
        return max(0.0, until - asyncio.get_running_loop().time())

    def block(self, node_ids: frozenset[int]) -> None:
        """Cut off these nodes until the next call, to simulate a partition in tests."""
        self._blocked = node_ids
        for connection in [one for one in self._accepted if one.node_id in node_ids]:
            connection.abort()

    def full(self, node_id: int) -> str:
        """Return why a node may open no more connections; empty: it may."""
        if node_id in self._blocked:
            return f"node {node_id} is cut off by a test"
        if len(self._accepted) >= limits.PEER_CONNECTIONS_MAX:
            return f"{limits.PEER_CONNECTIONS_MAX} peer connections are open already"
        if sum(one.node_id == node_id for one in self._accepted) >= limits.CONNECTIONS_OF_PEER_MAX:
            return f"node {node_id} has {limits.CONNECTIONS_OF_PEER_MAX} connections open already"
        return ""

    def accept(self, connection: Connection) -> None:
        """Register a connection whose hello was accepted."""
        self._before_hello.pop(connection, None)
        self._accepted.add(connection)

    def forget(self, connection: Connection) -> None:
        """Unregister a closed connection."""
        self._before_hello.pop(connection, None)
        self._accepted.discard(connection)

    def count(self, reason: str, words: str, peer: str) -> None:
        """Count a refused connection; the first of each reason, and every 100th, is logged."""
        self.refused[reason] += 1
        if self.refused[reason] % 100 == 1:
            self._log.warning(
                "peer connection refused",
                peer=peer,
                reason=reason,
                detail=words,
                times=self.refused[reason],
            )

    def count_damaged(self, peer: str) -> None:
        """Count a damaged frame; the first, and every 100th, is logged."""
        self.damaged += 1
        if self.damaged % 100 == 1:
            self._log.warning("frame damaged", peer=peer, times=self.damaged)

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        # Reschedule first, so that an error below cannot stop the timer.
        self._sweeper = loop.call_later(_SWEEP_INTERVAL, self._sweep)
        now = loop.time()
        for connection, opened in list(self._before_hello.items()):
            if now - opened > limits.HELLO_TIMEOUT_MS / 1000:
                connection.close("timeout", "no hello in time")
        for connection in [*self._before_hello, *self._accepted]:
            if connection.has_stalled():
                connection.close("timeout", "a frame was begun and has stalled")
            elif connection.is_abandoned():
                connection.close("timeout", "the connection was neither used nor closed")
            elif connection.lacks_marker():
                connection.abort()
            else:
                connection.ask_for_echo()

    def close(self) -> None:
        """Listen no more and close all connections."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        for task in self._tasks:
            task.cancel()
        for connection in [*self._before_hello, *self._accepted]:
            connection.hang_up()
