"""Outgoing peer connections: the handshake (hello and reply), and its timeouts."""

import asyncio
import contextlib
import os
import random
import socket
import ssl
import struct
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, cast

from raftd.transport import checksums
from raftd.transport.checksums import SealedDecoder, seal_frame
from raftd.transport.flow import Flow
from raftd.transport.names import resolve
from raftd.transport.tls import PLAINTEXT, Admission, Security, SecurityError, why_not
from raftwire.errors import Code, FrameError, HelloRefused, RemoteError
from raftwire.expiry import RENEWAL
from raftwire.frame import FrameDecoder, encode_frame
from raftwire.limits import HELLO_REPLY_BYTES_MAX, HELLO_TIMEOUT_MS, PEER_FRAME_BYTES_MAX
from raftwire.peer import (
    Expectations,
    Hello,
    HelloReply,
    PeerFrame,
    RefusedByPeer,
    check_hello_reply,
    make_hello,
    parse_frame,
    parse_hello_reply,
)
from raftwire.values import join_address, split_address

_BACKOFF_FIRST: Final = 0.05
_HEAD_START: Final = 0.1
"""Delay before a node's next address is tried in parallel."""

UPGRADE_ADVICE: Final = "upgrade the node with the older release, and restart it"

_MEMBER_REFUSALS: Final = (Code.REMOVED_MEMBER, Code.DATA_LOST)
"""Refusals that only a member of this cluster sends, so they cannot be due to a wrong address."""


def _clamp(value: float, low: float, high: float) -> float:
    return min(max(value, low), high)


@dataclass(frozen=True, slots=True)
class Timeouts:
    """The timeouts of a connection, in seconds.

    The defaults suit a one-off connection. Links between members derive theirs from the election
    timeout. TCP backs off exponentially, so after an outage of a few seconds it stays silent for as
    long again; it is faster to close the link and dial again.
    """

    connect: float = 3.0  # For a host name, and for TCP and the TLS handshake at each address.
    hello: float = HELLO_TIMEOUT_MS / 1000  # For the reply to the hello.
    # For sent data to be acknowledged, or a zero window to open; not while receipts arrive.
    unanswered: float = 10.0
    pause_max: float = 2.0  # The longest average delay between attempts.

    @classmethod
    def between_members(cls, election_timeout: float) -> "Timeouts":
        """Return the timeouts of a member link, which are shorter than an election takes."""
        defaults = cls()
        return cls(
            connect=_clamp(election_timeout, 0.5, defaults.connect),
            hello=_clamp(2 * election_timeout, 1.0, defaults.hello),
            unanswered=_clamp(election_timeout, 0.5, defaults.unanswered),
            pause_max=_clamp(election_timeout / 2, 0.1, defaults.pause_max),
        )

    def pauses(self, rng: random.Random) -> Iterator[float]:
        """Yield the delays between attempts, with exponential backoff and jitter.

        Without jitter, all peers would dial a restarted node at the same moment.
        """
        pause = _BACKOFF_FIRST
        while True:
            yield pause * rng.uniform(0.5, 1.5)
            pause = min(pause * 2, self.pause_max)


ONCE: Final = Timeouts()
"""The timeouts of a one-off connection that is not retried."""


def tune(transport: asyncio.BaseTransport, unanswered: float = ONCE.unanswered) -> None:
    """Disable Nagle's algorithm, and close after ``unanswered`` seconds without an ACK."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family == socket.AF_UNIX:
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", 5),
        ("TCP_KEEPINTVL", 2),
        ("TCP_KEEPCNT", 3),
    ):
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    _set_user_timeout(sock, unanswered)


def _set_user_timeout(sock: socket.socket, seconds: float) -> None:
    """Limit how long data may be unacknowledged, or the peer's window closed; 0: no limit."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(seconds * 1000))


class DiagnosedError(ConnectionRefusedError):
    """A failure to connect whose cause is known, with the advice for it."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.hint = hint


class HandshakeClosedError(ConnectionResetError):
    """The port is open, but the handshake ended as it does if only one side uses TLS.

    A proxy before a stopped node does the same, so this alone does not show that the node runs.
    """


def advice_for(error: BaseException) -> str:
    """Return the advice for a connection error; empty if its node may simply be down."""
    if isinstance(error, HelloRefused) and error.code == Code.UNSUPPORTED_VERSION:
        return UPGRADE_ADVICE  # The hint of that code is written for clients.
    return error.hint if isinstance(error, (DiagnosedError, HelloRefused)) else ""


def _certificate_advice(node_id: int) -> str:
    return (
        "check the clocks of both hosts, and the certificates with `raftctl tls show`; to renew "
        f"one, where the CA's key is: {RENEWAL['certificate'].format(node=node_id or 'ID')}"
    )


def error_in_words(error: BaseException) -> str:
    """Describe a connection error without its errno."""
    if isinstance(error, OSError) and error.strerror:
        return error.strerror.lower()
    return str(error) or type(error).__name__


OnFrame = Callable[[PeerFrame], None]
"""Receives each frame after the handshake, except receipts."""


class Dialer(asyncio.Protocol):
    """The client side of a peer connection: sends the hello, awaits the reply, then writes.

    Args:
        to: The node to reach; 0 in a JOIN.
        on_frame: Called with each frame after the reply; None ignores them.
        plain: The connection has no TLS, although ``security`` has.
        count_damaged: Called with ``to`` when a frame of the peer does not match its checksum.
    """

    def __init__(
        self,
        mine: Expectations,
        kind: Hello.Kind,
        to: int,
        on_frame: OnFrame | None = None,
        security: Security = PLAINTEXT,
        timeouts: Timeouts = ONCE,
        *,
        plain: bool = False,
        count_damaged: Callable[[int], None] = lambda peer_id: None,
    ) -> None:
        loop = asyncio.get_running_loop()
        self._is_plain = plain or security.client is None
        self._timeouts = timeouts
        self._mine = mine
        self._to = to
        self.is_sealed = self._is_plain and mine.protocol_max >= checksums.PROTOCOL
        """Whether its frames carry checksums; until the reply, whether it has offered that."""
        self.encode = seal_frame if self.is_sealed else encode_frame
        self._hello = self.encode(make_hello(mine, to, kind).SerializeToString())
        self.on_damaged: Callable[[int, bytes], None] = lambda offset, marker: self.abort()
        """Called when the peer has lost the frames from an offset on, and waits for a marker."""
        self._count_damaged = count_damaged
        self._on_frame = on_frame
        self._security = security
        self._admission: Admission | None = None
        self._decoder: FrameDecoder | SealedDecoder = FrameDecoder(HELLO_REPLY_BYTES_MAX)
        self.accepted: asyncio.Future[HelloReply] = loop.create_future()
        self.closed: asyncio.Future[str] = loop.create_future()
        """Resolves to the reason when the connection closes."""
        self.transport: asyncio.Transport | None = None
        self.address = ""  # Where it has connected, after the lookup of a name.
        self._writable = asyncio.Event()
        self._writable.set()
        self.flow = Flow(min(timeouts.unanswered, 1.0) / 4, self._set_patient)
        self.flow.written = len(self._hello)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Check the peer's certificate and send the hello."""
        transport = cast(asyncio.Transport, transport)  # uvloop's are not subclasses of it.
        self.transport = transport
        tune(transport, self._timeouts.unanswered)
        try:
            self._admission = self._security.admit(transport, self._to, self._refuse)
        except SecurityError as error:
            self._refuse(str(error))
            return
        transport.write(self._hello)

    def _refuse(self, reason: str) -> None:
        """Close the connection because the peer's certificate is not, or no longer, accepted."""
        code = Code.CERTIFICATE_MISMATCH
        if not self.accepted.done():
            self.accepted.set_exception(HelloRefused(code, reason, code.facts.hint))
        self.abort()

    def data_received(self, data: bytes) -> None:
        """Handle the reply to the hello, and pass on all later frames."""
        try:
            for frame in self._decoder.feed(data):
                if not self.accepted.done():
                    reply = self._read_reply(frame)
                    check_hello_reply(reply, self._mine, self._to)
                    certified = self._admission.name if self._admission is not None else None
                    if certified is not None and reply.node_id != certified.node_id:
                        self._refuse(f"node {reply.node_id} shows {certified}")
                        return
                    self.accepted.set_result(reply)
                elif (parsed := parse_frame(frame)).received:
                    self.flow.take_receipt(parsed.received)
                elif parsed.HasField("damaged"):
                    self.on_damaged(parsed.damaged.offset, parsed.damaged.marker)
                elif parsed.echo:
                    self._echo(parsed.echo)
                elif self._on_frame is not None:
                    self._on_frame(parsed)
        except RemoteError as error:
            if not self.accepted.done():
                self.accepted.set_exception(error)
            self.abort()

    def _echo(self, data: bytes) -> None:
        """Repeat the peer's random bytes, unless the send buffer is full; it will ask again."""
        if self._writable.is_set():
            with contextlib.suppress(ConnectionError):
                self.write(PeerFrame(echo=data))

    def _read_reply(self, frame: bytes) -> HelloReply:
        """Parse the reply to the hello, and use checksums from here on if it has one."""
        offered, self.is_sealed = self.is_sealed, checksums.is_sealed(frame)
        expected = self.is_sealed or (
            offered and parse_hello_reply(frame).protocol >= checksums.PROTOCOL
        )
        if expected and not checksums.is_intact(frame):
            self._count_damaged(self._to)
            raise FrameError("the hello or its answer was damaged on the way")
        if self.is_sealed:
            self._decoder = SealedDecoder(PEER_FRAME_BYTES_MAX, 0, self._reply_damaged)
        else:
            self._decoder.bytes_max, self.encode = PEER_FRAME_BYTES_MAX, encode_frame
        return parse_hello_reply(frame)

    def _reply_damaged(self, _offset: int, _marker: bytes) -> None:
        self._count_damaged(self._to)
        self.abort()

    def _set_patient(self, patient: bool) -> None:
        if self.transport is not None and not self.transport.is_closing():
            sock = self.transport.get_extra_info("socket")  # None once TLS has ended.
            if sock is not None:
                with contextlib.suppress(OSError):
                    _set_user_timeout(sock, 0.0 if patient else self._timeouts.unanswered)

    def pause_writing(self) -> None:
        """The send buffer is full."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """The send buffer has drained."""
        self._writable.set()

    def write(self, frame: PeerFrame) -> None:
        """Send a frame; ConnectionError if the connection is gone."""
        # A closed uvloop handle raises on any call, before connection_lost is delivered.
        if self.transport is None or self.transport.is_closing():
            raise ConnectionResetError("the peer closed the connection")
        encoded = self.encode(frame.SerializeToString())
        self.flow.written += len(encoded)
        self.transport.write(encoded)

    async def drain(self) -> None:
        """Wait for space in the send buffer; ConnectionError if the connection is closed."""
        await self._writable.wait()
        if self.closed.done():
            raise ConnectionResetError("the peer closed the connection")

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake all waiters."""
        if self._admission is not None:
            self._security.forget(self._admission)
        self._writable.set()
        self.flow.close()
        self.on_damaged = lambda offset, marker: None  # It refers to this object.
        if not self.accepted.done():
            self.accepted.set_exception(self._unanswered(exc))
            # Mark the exception as retrieved: the caller may have timed out.
            self.accepted.exception()
        if not self.closed.done():
            self.closed.set_result(error_in_words(exc) if exc else "the peer closed the connection")

    def _unanswered(self, exc: Exception | None) -> OSError:
        """Return the error for a connection that was closed before the reply to the hello."""
        reason = "closed before it answered the hello"
        if self._is_plain:
            return HandshakeClosedError(
                str(exc) if exc else f"{reason}, as by a node with --tls-cert"
            )
        # In TLS 1.3 the client's handshake ends before the server has checked its certificate.
        own = self._mine.node_id
        return DiagnosedError(
            f"{reason}, as by a node that refuses the certificate of node {own}",
            _certificate_advice(own),
        )

    def abort(self) -> None:
        """Close at once."""
        if self.transport is not None:
            self.transport.abort()

    def reset(self) -> None:
        """Close at once, and have the kernel discard what it has not sent yet."""
        if self.transport is not None and not self.transport.is_closing():
            with contextlib.suppress(OSError):
                sock = self.transport.get_extra_info("socket")
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.abort()


async def _connect(
    address: str,
    make: Callable[[], Dialer],
    context: ssl.SSLContext | None,
    to: int,
    timeouts: Timeouts,
) -> Dialer:
    """Open a connection at the first IP address of a host that accepts one."""
    host, port = split_address(address)
    errors: dict[str, OSError] = {}
    # One at a time: they may all lead to one node, where a second hello replaces the first.
    for ip in await resolve(host, timeouts.connect):
        try:
            return await _connect_ip(ip, port, make, context, to, timeouts)
        except DiagnosedError, HandshakeClosedError:
            raise
        except OSError as error:
            errors[error_in_words(error)] = error
    # Sorted, because resolvers rotate the addresses, and each new reason is logged.
    raise errors.popitem()[1] if len(errors) == 1 else OSError(", ".join(sorted(errors)))


async def _connect_ip(
    host: str,
    port: int,
    make: Callable[[], Dialer],
    context: ssl.SSLContext | None,
    to: int,
    timeouts: Timeouts,
) -> Dialer:
    """Open a connection, with a TLS handshake if there is a ``context``."""
    loop = asyncio.get_running_loop()
    # Certificates identify nodes by id, so there is no host name to check.
    name = None if context is None else ""
    try:
        async with asyncio.timeout(timeouts.connect):
            _, dialer = await loop.create_connection(
                make, host, port, ssl=context, server_hostname=name
            )
    except ssl.SSLCertVerificationError as error:
        raise DiagnosedError(why_not(error), _certificate_advice(to)) from None
    except ssl.SSLError as error:
        raise HandshakeClosedError(why_not(error)) from None
    except ConnectionResetError:
        raise HandshakeClosedError(
            "closed during the TLS handshake, as by a node without --tls-cert"
        ) from None
    except TimeoutError:
        raise TimeoutError(f"no connection within {timeouts.connect:g} s") from None
    except OSError as error:
        if error.errno and not isinstance(error, socket.gaierror):
            error.strerror = os.strerror(error.errno)  # asyncio says only "Connect call failed".
        raise
    dialer.address = join_address(host, port)
    return dialer


async def dial(
    address: str,
    mine: Expectations,
    kind: Hello.Kind,
    to: int = 0,
    on_frame: OnFrame | None = None,
    security: Security = PLAINTEXT,
    timeouts: Timeouts = ONCE,
    *,
    count_damaged: Callable[[int], None] = lambda peer_id: None,
) -> tuple[Dialer, HelloReply]:
    """Connect and send a hello; return the connection and the reply.

    Raises:
        OSError: No node answers there in time.
        HelloRefused: The node refuses the connection; the error says why.
        RemoteError: It does not speak the protocol.
    """
    make = partial(
        Dialer, mine, kind, to, on_frame, security, timeouts, count_damaged=count_damaged
    )
    try:
        dialer = await _connect(address, make, security.client, to, timeouts)
    except HandshakeClosedError:
        # Not after a refused certificate, which must be noticed before TLS becomes mandatory.
        if not security.is_optional:
            raise
        dialer = await _connect(address, partial(make, plain=True), None, to, timeouts)
    try:
        async with asyncio.timeout(timeouts.hello):
            return dialer, await dialer.accepted
    except TimeoutError:
        dialer.abort()
        raise TimeoutError("connected, but no answer to the hello") from None
    except BaseException:
        dialer.abort()
        raise


async def dial_first(
    addresses: Sequence[str],
    connect: Callable[[str], Awaitable[tuple[Dialer, HelloReply]]],
    *,
    awaited_refusal: Code | None = None,
) -> tuple[str, Dialer, HelloReply]:
    """Connect to a node at any of ``addresses``; return that address, connection and reply.

    Attempts start in order but overlap, because an outdated address may never answer. Empty and
    repeated addresses are skipped.

    Args:
        awaited_refusal: Is raised at once, because it is the answer that the caller needs.

    Raises:
        OSError, RemoteError: All attempts failed. This is the node's own refusal if there was one,
            otherwise the first error.
    """
    waiting = [*dict.fromkeys(filter(None, addresses))]
    running: dict[asyncio.Task[tuple[Dialer, HelloReply]], str] = {}
    errors: list[BaseException] = []
    try:
        while waiting or running:
            if waiting:
                address = waiting.pop(0)
                running[asyncio.ensure_future(connect(address))] = address
            await asyncio.wait(
                running, timeout=_HEAD_START if waiting else None, return_when="FIRST_COMPLETED"
            )
            for task in [task for task in running if task.done()]:
                address, error = running.pop(task), task.exception()
                if error is None:
                    return address, *task.result()
                if isinstance(error, RefusedByPeer) and error.code == awaited_refusal:
                    raise error
                errors.append(error)
    finally:
        for task in running:
            task.cancel()
            task.add_done_callback(_close_unused)
    refusals = [e for e in errors if isinstance(e, RefusedByPeer) and e.code in _MEMBER_REFUSALS]
    raise (refusals or errors)[0]


def _close_unused(task: "asyncio.Task[tuple[Dialer, HelloReply]]") -> None:
    """Close a connection that lost the race."""
    if not task.cancelled() and task.exception() is None:
        task.result()[0].abort()
