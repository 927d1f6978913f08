"""Accepts connections of other nodes, checks their hello and delivers their frames.

Before the hello a connection can cost little: its first frame has at most 1 KiB and few seconds,
and the number of such connections is bounded. A violation of the protocol closes its connection
with a named, counted reason, and affects nothing else.
"""

import asyncio
import errno
import ipaddress
import os
import socket
import struct
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol, cast

from raftd.telemetry.logger import Log
from raftd.transport.dial import tune
from raftd.transport.tls import (
    HANDSHAKE_SECONDS,
    PLAINTEXT,
    Admission,
    Security,
    SecurityError,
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
from raftwire.values import split_address

_SWEEP_INTERVAL: Final = 1.0
_BACKLOG: Final = 1024
_ACCEPT_RETRY: Final = 1.0
_EXCLUDED_FIRST: Final = 0.1
_EXCLUDED_MOST: Final = 60.0
"""Seconds for which a node is refused that has sent what no correct node sends."""
_FRAMES_MANY: Final = 100
"""After so many in one piece others have their turn: the event loop reads 32 pieces in a row."""
_SMALL_READ_BYTES: Final = _FRAMES_MANY * (HEADER_BYTES + 1)
"""A read of whole frames up to this size needs no accounting: it cannot hold too many, and it has
emptied the socket, so it is the last of its connection in this round of the event loop."""
_UNDIGESTED_MAX: Final = 16 * limits.MIB
"""Bytes of whole frames after which what they hold is dealt with, before another is read: frames
that many connections finish at one moment are no part of the budget of unfinished ones, and in
pieces of the library's making each takes its size once more."""
_OUT_OF: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
"""What makes accepting fail until something is closed elsewhere."""


class Session:
    """Handles the frames of one accepted connection; expects none unless a subclass does."""

    def frame(self, frame: PeerFrame) -> bool:
        """Handle one frame; False if it held something that no correct node sends."""
        return False

    def lost(self) -> None:
        """The connection is gone."""
        return


class Receiver(Protocol):
    """What accepted connections are for."""

    def mine(self) -> Expectations:
        """Return what this node expects of a hello."""

    def session(self, hello: Hello, connection: "Connection") -> Session:
        """Return what handles the frames of a connection with this hello."""

    def digest(self) -> None:
        """Process all frames that the sessions have queued."""


class Connection(asyncio.Protocol):
    """One accepted connection."""

    def __init__(self, inbound: "Inbound") -> None:
        self._inbound = inbound
        self._decoder = FrameDecoder(limits.HELLO_BYTES_MAX)
        self._session: Session | None = None
        self._transport: asyncio.Transport | None = None
        self._strikes = self.node_id = 0
        self.unfinished_since = 0.0
        self.held = 0  # Bytes of an unfinished frame.
        self._admission: Admission | None = None
        self.handshake: asyncio.Task[None] | None = None
        self.peer = "?"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for a hello, if there is room for one more."""
        transport = cast(asyncio.Transport, transport)  # uvloop's are not subclasses of it.
        try:
            if transport.get_extra_info("ssl_object") is None:
                refuse_other_users(transport)
            self._admission = self._inbound.security.admit(transport, 0, self.abort)
        except SecurityError as error:
            self._inbound.count(error.reason, str(error), self.peer)
            transport.abort()
            return
        self._transport = transport
        tune(transport)

    @property
    def host(self) -> str:
        """The IP address of the other end; empty if it is not known."""
        peer = None if self._transport is None else self._transport.get_extra_info("peername")
        return peer[0] if peer else ""

    def data_received(self, data: bytes) -> None:
        """Cut the bytes into frames and hand them on."""
        if self._session is None and not self._may_say_hello(data):
            return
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
                self._keep_limits(frames)

    def _may_say_hello(self, data: bytes) -> bool:
        """Return whether bytes before the hello are to be read; close if of another protocol."""
        if self._transport is None:
            return False  # It was turned away.
        if not self._decoder.pending_bytes and (other := _other_protocol(data)):
            self.close("other_protocol", other)
            return False
        return True

    def _keep_limits(self, frames: list[bytes]) -> None:
        """Bound the memory and the time that this connection takes; ``frames`` were just read."""
        inbound = self._inbound
        if frames:
            self.unfinished_since = 0.0
        if len(frames) > _FRAMES_MANY:
            self.pause()
            asyncio.get_running_loop().call_soon(self.resume)
        inbound.undigested += sum(map(len, frames))
        if inbound.undigested > _UNDIGESTED_MAX:
            inbound.undigested = 0
            inbound.receiver.digest()
        self._count_unfinished()

    def _count_unfinished(self) -> None:
        """Note how much of a frame is here, and since when it is waited for."""
        pending = self._decoder.pending_bytes
        self._inbound.held += pending - self.held
        self.held = pending
        if pending:
            self.unfinished_since = self.unfinished_since or asyncio.get_running_loop().time()
            self._inbound.keep_budget()

    def _hello(self, frame: bytes) -> None:
        hello = parse_hello(frame)
        inbound = self._inbound
        reply = check_hello(hello, inbound.receiver.mine())
        shown = self._admission.name if self._admission is not None else None
        if reply.ok and shown is not None and shown.node_id != hello.node_id:
            code = Code.CERTIFICATE_MISMATCH
            reply = HelloReply(
                code=code.value,
                message=f"the hello is node {hello.node_id}'s, the certificate {shown}",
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
        self.send(reply)
        if not reply.ok:
            self.close(reply.code.lower(), reply.message)
            return
        self._decoder.bytes_max = limits.PEER_FRAME_BYTES_MAX
        self.peer = f"node {hello.node_id}"
        self.node_id = hello.node_id
        inbound.accept(self)
        self._session = inbound.receiver.session(hello, self)

    def strike(self) -> None:
        """The other side has sent what no correct node does: after a few times it is excluded."""
        self._strikes += 1
        if self._strikes >= limits.STRIKES_MAX:
            self._inbound.exclude(self.node_id)
            self.close("strikes", f"{self._strikes} refused messages")

    def send(self, frame: PeerFrame | HelloReply) -> None:
        """Send a frame back to the dialer: the answer to its hello, or to a snapshot."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(encode_frame(frame.SerializeToString()))

    def pause(self) -> None:
        """Read no more until `resume`."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def resume(self) -> None:
        """Read on after `pause`."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def close(self, reason: str, words: str) -> None:
        """Close the connection for a reason that is counted and logged."""
        if self._transport is None or self._transport.is_closing():
            return
        self._inbound.count(reason, words, self.peer)
        self._transport.close()

    def abort(self, _why: str = "") -> None:
        """Close it at once, and let go of what it holds; the next one is refused if it must be."""
        self._decoder = FrameDecoder(limits.HELLO_BYTES_MAX)
        if self._transport is not None:
            self._transport.abort()
        elif self.handshake is not None:
            self.handshake.cancel()

    def hang_up(self) -> None:
        """Close the connection in good order, if it is open."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget the connection."""
        if self._admission is not None:
            self._inbound.security.forget(self._admission)
        self._inbound.held -= self.held
        self.held = 0
        self._inbound.forget(self)
        if self._session is not None:
            self._session.lost()
            self._session = None


async def listen(
    address: str,
    accepted: Callable[[socket.socket, object], None],
    failed: Callable[[OSError], None] = lambda error: None,
) -> list[asyncio.Task[None]]:
    """Listen on ``host:port``; return the tasks that pass on clients until they are cancelled.

    Args:
        accepted: Takes the socket of a client, and its address.
        failed: Told each error of accepting one; OSError is raised if the address cannot be bound.
    """
    loop = asyncio.get_running_loop()
    return [
        loop.create_task(_accept(listener, accepted, failed), name="accept")
        for listener in await _listeners(*split_address(address))
    ]


async def _accept(
    listener: socket.socket,
    accepted: Callable[[socket.socket, object], None],
    failed: Callable[[OSError], None],
) -> None:
    loop = asyncio.get_running_loop()
    with listener:
        while True:
            try:
                sock, peer = await loop.sock_accept(listener)
            except OSError as error:
                failed(error)
                await asyncio.sleep(_ACCEPT_RETRY if error.errno in _OUT_OF else 0)
                continue
            accepted(sock, peer)


async def _listeners(host: str, port: int) -> list[socket.socket]:
    """Return listening sockets, one for each address of ``host``."""
    numeric = socket.AI_PASSIVE | socket.AI_NUMERICHOST
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=numeric)
    except socket.gaierror:  # A name: the event loop resolves it in a thread.
        found = await asyncio.get_running_loop().getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    made: list[socket.socket] = []
    elsewhere: OSError | None = None
    try:
        for family, _, _, _, address in dict.fromkeys(found):
            try:
                made.append(socket.create_server(address, family=family, backlog=_BACKLOG))
                made[-1].setblocking(False)
            except OSError as error:
                # A name may also have an IPv6 address that this host does not have.
                if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    raise
                elsewhere = error
        if not made and elsewhere is not None:
            raise elsewhere
    except BaseException:
        for sock in made:
            sock.close()
        raise
    return made


def refuse_other_users(transport: asyncio.BaseTransport) -> None:
    """Refuse (SecurityError) other users of this host than root and our own, without TLS."""
    peer, own = (transport.get_extra_info(name) for name in ("peername", "sockname"))
    try:
        uid = user_at(peer[:2], own[:2]) if peer and own else None
    except OSError:
        return  # This system has no such tables.
    if uid not in (None, 0, os.geteuid()):
        raise SecurityError(
            f"user {uid} of this host may not connect without TLS; root and the user that raftd "
            "runs as may",
            "user",
        )


def _other_protocol(data: bytes) -> str:
    """Return which other protocol the first bytes of a connection are of; empty: none known."""
    if data[:2] == b"\x16\x03":
        return "it speaks TLS, this node does not: give it --tls-cert, --tls-key and --tls-ca too"
    if data.split(b" ", 1)[0] in (b"GET", b"HEAD", b"POST", b"PUT", b"OPTIONS", b"CONNECT", b"PRI"):
        return "it speaks HTTP, to a port for peers: the live page is at --metrics-listen"
    return ""


class Inbound:
    """The listening side for peers; ``held_max``: bytes of unfinished frames, of all together."""

    def __init__(
        self,
        receiver: Receiver,
        log: Log,
        security: Security = PLAINTEXT,
        held_max: int = limits.INBOUND_BYTES_MAX,
    ) -> None:
        self.receiver = receiver
        self.security = security
        self.held = 0  # Bytes of unfinished frames now.
        self.undigested = 0
        """Bytes of whole frames since all of them were last known to be dealt with."""
        self._held_max = held_max
        self._log = log
        self._tasks: set[asyncio.Task[None]] = set()
        self._greeting: dict[Connection, float] = {}
        """Connections without a hello, and since when they are open."""
        self._accepted: set[Connection] = set()
        self._excluded: dict[int, tuple[float, float]] = {}
        """By node: until when it is refused, and for how long that was."""
        self._blocked: frozenset[int] = frozenset()
        self._sweeper: asyncio.TimerHandle | None = None
        self.refused: Counter[str] = Counter()

    @property
    def accepted(self) -> int:
        """Connections with an accepted hello."""
        return len(self._accepted)

    async def listen(self, address: str) -> None:
        """Listen on ``host:port``; OSError if the address cannot be bound."""
        # Accepted here, so that a connection counts from before its handshake, and each handshake
        # uses the certificates of its moment.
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
        connection.peer = str(peer)
        self.admit(connection)
        task = asyncio.create_task(self._shake_hands(sock, connection), name="handshake")
        connection.handshake = task
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _shake_hands(self, sock: socket.socket, connection: Connection) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: connection,
                sock,
                ssl=self.security.server,
                ssl_handshake_timeout=HANDSHAKE_SECONDS if self.security.server else None,
            )
        except Exception as error:
            self.count("tls", why_not(error), connection.peer)
            self.forget(connection)
            sock.close()
        except asyncio.CancelledError:
            self.forget(connection)
            sock.close()
            raise

    def keep_budget(self) -> None:
        """Close connections until the unfinished frames fit in their budget again.

        The one whose frame is unfinished for longest is closed first: frames of a correct node are
        complete within moments.
        """
        while self.held > self._held_max:
            worst = min(
                (c for c in [*self._accepted, *self._greeting] if c.held),
                key=lambda connection: connection.unfinished_since,
            )
            self.held -= worst.held
            worst.held = 0
            worst.close("budget", f"unfinished frames take more than {self._held_max} bytes")
            worst.abort()

    def admit(self, connection: Connection) -> None:
        """Add a connection without a hello; when there are too many, close the oldest.

        If the newest were refused, a few idle connections could keep every peer out. A correct node
        says hello within moments.
        """
        self._greeting[connection] = asyncio.get_running_loop().time()
        if len(self._greeting) > limits.UNAUTHENTICATED_CONNECTIONS_MAX:
            oldest = next(iter(self._greeting))
            self.count("strangers", "too many connections without a hello", oldest.peer)
            del self._greeting[oldest]
            oldest.abort()

    def exclude(self, node_id: int) -> None:
        """Refuse a node for some time, each time for longer."""
        now = asyncio.get_running_loop().time()
        until, pause = self._excluded.pop(node_id, (0.0, 0.0))
        pause = min(2 * pause, _EXCLUDED_MOST) if now - until < _EXCLUDED_MOST else 0.0
        pause = pause or _EXCLUDED_FIRST
        self._excluded[node_id] = (now + pause, pause)
        if len(self._excluded) > limits.PEER_CONNECTIONS_MAX:
            del self._excluded[next(iter(self._excluded))]

    def excluded_for(self, node_id: int) -> float:
        """Return for how many seconds a node is still refused."""
        until, _ = self._excluded.get(node_id, (0.0, 0.0))
        return max(0.0, until - asyncio.get_running_loop().time())

    def block(self, node_ids: frozenset[int]) -> None:
        """Take nothing more from these nodes until the next call: a partition, for tests."""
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
        """The hello of a connection was accepted."""
        self._greeting.pop(connection, None)
        self._accepted.add(connection)

    def forget(self, connection: Connection) -> None:
        """A connection is gone."""
        self._greeting.pop(connection, None)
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

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        # First, so that no connection can end it.
        self._sweeper = loop.call_later(_SWEEP_INTERVAL, self._sweep)
        now = loop.time()
        for connection, opened in list(self._greeting.items()):
            if now - opened > limits.HELLO_TIMEOUT_MS / 1000:
                connection.close("timeout", "no hello in time")
        for connection in [*self._greeting, *self._accepted]:
            since = connection.unfinished_since
            if since and now - since > limits.FRAME_TIMEOUT_MS / 1000:
                connection.close("timeout", "a frame was begun and not finished in time")

    def close(self) -> None:
        """Listen no more and close all connections."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        for task in self._tasks:
            task.cancel()
        for connection in [*self._greeting, *self._accepted]:
            connection.hang_up()


_TABLES: Final = (Path("/proc/self/net/tcp"), Path("/proc/self/net/tcp6"))
_LOCAL, _REMOTE, _STATE, _UID = 1, 2, 3, 7
_ESTABLISHED: Final = "01"
_MAPPED: Final = bytes(10) + b"\xff\xff"

UNKNOWN: Final = -1
"""A process of this host that has closed its end, so that its user is not known any more."""


def user_at(peer: tuple[str, int], own: tuple[str, int]) -> int | None:
    """Return the user at the other end, None: on another host; OSError if that is not known."""
    if peer[0] != own[0] and not ipaddress.ip_address(peer[0].partition("%")[0]).is_loopback:
        return None  # The tables can be long.
    ends = [(_encoded(*peer, mapped), _encoded(*own, mapped)) for mapped in (False, True)]
    # Twice: the kernel gives a table in pieces, and may leave out a row while others come and go.
    for table in 2 * _TABLES:
        for line in table.read_text().splitlines()[1:]:
            fields = line.split()
            if (fields[_LOCAL], fields[_REMOTE]) in ends:
                return int(fields[_UID]) if fields[_STATE] == _ESTABLISHED else UNKNOWN
    return UNKNOWN


def _encoded(host: str, port: int, mapped: bool) -> str:
    """Return an address as the tables have it: words of 32 bits in the machine's byte order."""
    packed = ipaddress.ip_address(host.partition("%")[0]).packed
    if len(packed) == 4 and mapped:
        packed = _MAPPED + packed
    words = struct.unpack(f"={len(packed) // 4}I", packed)
    return f"{''.join(f'{word:08X}' for word in words)}:{port:04X}"
