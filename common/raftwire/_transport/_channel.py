"""The protocol state of one connection: framing, TLS, the hello and pings. Sans-I/O."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from math import inf
from time import monotonic
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

from raftwire import admin
from raftwire._transport._attempts import (
    TRY_ANOTHER_MEMBER,
    Failover,
    connection_lost,
    wrong_answer,
)
from raftwire._transport._route import Route
from raftwire.admin import Call, Request, Response
from raftwire.endpoints import is_url, parse_url
from raftwire.errors import AdminError, Code, RemoteError
from raftwire.frame import FrameDecoder, encode_frame
from raftwire.limits import ADMIN_PIPELINE_MAX, ADMIN_RESPONSE_BYTES_MAX
from raftwire.parts import Joiner

if TYPE_CHECKING:
    from raftwire._transport._tls import Certificates, Session

REFRESH_S: Final = 5.0
"""How often a connection in use refreshes the member list and checks the certificate files."""

_CANCELS_MAX: Final = ADMIN_PIPELINE_MAX // 4
"""A daemon of protocol 1 counts a cancelled stream as unanswered for as long as the connection
lasts, and stops reading at its limit."""

_PROBE_AFTER: Final = 200
"""After this many requests, a version probe is cheaper than parsing each command."""

_DEADLINE_MAX_S: Final = 10**9

_TLS_RECORD_TYPES: Final = (b"\x15\x03", b"\x16\x03")


@cache
def _compat() -> ModuleType:
    """Import it at the first write only: a lock may be released after Python has ended imports."""
    from raftwire import compat

    return compat


class Channel:
    """The protocol state of one connection. Its owner reads and writes the socket."""

    def __init__(self, endpoint: str, route: Route, certificates: Certificates | None) -> None:
        self.endpoint = endpoint
        self.url = parse_url(endpoint) if is_url(endpoint) else None
        self.closed = False
        self.received_at = 0.0
        """When bytes last arrived."""
        self._moved_at = -inf  # When a request or response that is slow to travel last moved.
        self.queued: list[bytes] = []
        """The frames that `outgoing` has not returned yet."""
        self._route = route
        self._tls: Session | None = None
        if self.url is not None and self.url.secure:
            assert certificates is not None
            self._tls = certificates.new_session(endpoint, self.url.host)
        self._decoder = FrameDecoder(ADMIN_RESPONSE_BYTES_MAX)
        self._joiner = Joiner()
        self._last_id = 0
        self._cancels = 0
        self._first_bytes = b""
        # The callbacks of the channel's own requests, by id.
        self._callbacks: dict[int, Callable[[Response], None]] = {}
        self._greeted = False
        self._greeting = False
        self._refresh_at = self._files_due_at = 0.0
        # None: not known yet. The default state machine is looked up only for release 0.1a.
        self._is_first_release: bool | None = None
        self._default_machine = "kv"
        self._probing = False
        self._probe_error: AdminError | None = None
        self._pinged_at = 0.0
        self._leaderless_at = 0.0
        # Why it was closed: the node's refusal or a failed handshake, or a protocol error.
        self._refusal: AdminError | None = None
        self._failure: RemoteError | None = None

    # ---- sending ---------------------------------------------------------------------------------

    def send(self, request: Request, seconds: float | None, *, no_forward: bool = False) -> int:
        """Queue a request and return its id; ``seconds`` is its timeout."""
        request.id = self._last_id = self._last_id + 1
        if seconds is None:
            request.deadline_ms = 0
        elif 0.001 < seconds < _DEADLINE_MAX_S:
            request.deadline_ms = int(seconds * 1000)
        else:
            request.deadline_ms = _DEADLINE_MAX_S * 1000 if seconds > 1 else 1
        request.protocol = admin.PROTOCOL_MAX
        request.no_forward = no_forward
        self.queued.append(encode_frame(request.SerializeToString()))
        return self._last_id

    def send_call(self, call: Call[Any], seconds: float, no_forward: bool) -> int:
        """Queue the requests of a call, and return the id whose response completes it."""
        if call.preceded_by is not None:
            self.send(call.preceded_by, seconds, no_forward=no_forward)
        return self.send(call.request, seconds, no_forward=no_forward)

    def cancel(self, request_id: int) -> None:
        """Queue the end of a stream."""
        self._cancels += 1
        self.send(admin.cancel(request_id), None)

    def _ask(self, call: Call[Any], then: Callable[[Response], None], seconds: float = 5) -> None:
        self._callbacks[self.send(call.request, seconds)] = then

    def outgoing(self) -> bytes:
        """Return the bytes to write. There may be some after `incoming` and `check`, too."""
        data = b"".join(self.queued)
        self.queued.clear()
        return data if self._tls is None else self._tls.encrypt(data)

    @property
    def is_preparing(self) -> bool:
        """Whether `prepare` holds calls back until a hello or a version probe is answered."""
        probing = self._probing and self._is_first_release is None and self._probe_error is None
        return self._greeting or probing

    def is_reusable(self, now: float) -> bool:
        """Return whether further requests should use this connection."""
        if self.closed or self._cancels > _CANCELS_MAX:
            return False
        if self._tls is not None and now >= self._files_due_at:
            if self._tls.outdated:
                return False
            self._files_due_at = now + REFRESH_S
        return True

    def prepare(self, call: Call[Any], now: float) -> bool:
        """Return whether a call may be sent. If not, call again when more bytes have arrived.

        Raises:
            AdminError: This node would misread the call.
        """
        if self._route.checks_cluster:
            if now >= self._refresh_at and not self._greeting:
                self._greet(now)
            if self._greeting:
                return False
        if self._is_first_release is False or not call.writes:
            return True
        compat = _compat()
        if not (what := compat.misread(call.request, self._default_machine)):
            if self._last_id > _PROBE_AFTER and not self._probing:
                self._probe()
            return True
        if self._is_first_release:
            raise compat.too_old(self.endpoint, what)
        if (error := self._probe_error) is not None:
            self._probing, self._probe_error = False, None
            raise error
        if not self._probing:
            self._probe()
        return False

    def _probe(self) -> None:
        self._ask(admin.hello(), self._take_version)
        self._probing = True  # Last, or after an interrupt calls would wait for no request.

    def _greet(self, now: float) -> None:
        self._ask(admin.hello(), self._take_hello)  # First, as in `_probe`.
        self._refresh_at = now + REFRESH_S
        # A TCP connection can die unnoticed while it is idle, and a write that is sent into it has
        # an unknown outcome. So after a silence, requests wait for a hello, as on a new one.
        self._greeting = not self._greeted or now - self.received_at > REFRESH_S
        if self._route.discovers and self.url is not None:
            self._ask(admin.member_list(), self._take_members)

    # ---- receiving -------------------------------------------------------------------------------

    def incoming(self, data: bytes) -> list[Response]:
        """Return the responses that these bytes complete. The channel may be `closed` then."""
        self.received_at, self._pinged_at = monotonic(), 0.0
        tls = self._tls
        if tls is not None:
            data = tls.decrypt(data)
        if not self._first_bytes:
            self._first_bytes = data[:5]
        answers: list[Response] = []
        try:
            for frame in self._decoder.feed(data):
                response = admin.parse_response(frame)
                if not response.id and response.HasField("part"):
                    self._moved_at = self.received_at
                    if (whole := self._joiner.add(response)) is None:
                        continue
                    response = whole
                if self._callbacks and response.id in self._callbacks:
                    self._callbacks.pop(response.id)(response)
                elif response.id:
                    answers.append(response)
                else:
                    raise admin.error_from_response(response)
        except AdminError as error:
            self.closed, self._refusal = True, error
        except RemoteError as error:
            self.closed, self._failure = True, error
        if self._decoder.pending_bytes or not data:
            self._moved_at = self.received_at
        if tls is not None and tls.failure is not None and not self.closed:
            self.closed, self._refusal = True, None if self._greeted else tls.failure
        return answers

    def extended(self, deadline: float, patience: float) -> float:
        """Return a deadline that is no sooner than ``patience`` after a slow message last moved."""
        return max(deadline, self._moved_at + patience)

    def _take_hello(self, response: Response) -> None:
        if self._greeted and response.HasField("error"):
            self._greeting = False  # Any response shows that the connection works.
            return
        hello = admin.hello().read(response)
        self._route.admit(self.endpoint, response)
        self._greeted, self._greeting = True, False
        if hello.protocol_max > 1:
            self._is_first_release = False

    def _take_members(self, response: Response) -> None:
        # A node that is joining or was removed has an outdated list.
        if self._greeted and any(member.self for member in response.member_list.members):
            self._route.learn(self.endpoint, response.member_list)

    def _take_version(self, response: Response) -> None:
        if response.error.retryable:
            self._probe_error = admin.error_from_response(response, writes=False)
        elif response.hello.protocol_max == 1:
            self._ask(admin.status(), self._take_status)
        else:
            self._is_first_release = False

    def _take_status(self, response: Response) -> None:
        compat = _compat()
        if response.HasField("status"):
            self._is_first_release = compat.is_first_release(response.status)
            self._default_machine = response.status.state_machine
        else:
            self._probe_error = admin.error_from_response(response, writes=False)

    # ---- detecting a silent node -----------------------------------------------------------------

    def check(self, failover: Failover, since: float, now: float) -> AdminError | None:
        """Ping a silent node; return an error if a request sent at ``since`` should fail over."""
        if self._pinged_at:
            if now - max(self._pinged_at, since) >= failover.ping_timeout:
                return AdminError(
                    Code.CONNECT,
                    f"{self.endpoint} has not answered for {now - self._pinged_at:.1f} s",
                    hint="the node is suspended, overloaded or cut off; see `raftctl doctor`",
                    details={"socket": self.endpoint, "errno": "ETIMEDOUT"},
                )
        elif self._leaderless_at > since + failover.leaderless_after:
            message = f"{self.endpoint} has no contact with a leader"
            return AdminError(Code.NO_LEADER, message, retry_after_ms=0)
        elif now - max(self.received_at, since) >= failover.ping_after:
            self._pinged_at = now
            # Only a read proves that a stream still gets changes: a node may be cut off unawares.
            ping = admin.read_index() if failover.reads else admin.hello()
            self._ask(ping, self._take_ping, 0.8 * failover.ping_timeout)
        return None

    def _take_ping(self, response: Response) -> None:
        code = response.error.code
        serves = response.leader and code not in TRY_ANOTHER_MEMBER and code != Code.TIMEOUT
        self._leaderless_at = 0.0 if serves else self.received_at

    # ---- errors ----------------------------------------------------------------------------------

    def lost(self, call: Call[Any], *, sent: bool) -> AdminError:
        """Return the error of a call whose connection has ended; ``sent``: it may have arrived."""
        if self.url is not None and not self._greeted:
            return self._not_greeted(call)
        if self._failure is not None and sent:
            return wrong_answer(call, self._failure)
        error = connection_lost(call, self.endpoint, sent=sent, refusal=self._refusal)
        return self.unless_renewed(error)

    def forget_refusal(self) -> None:
        """Note that responses were lost: "not applied" holds only for requests that had none."""
        self._refusal = None

    def unless_renewed(self, error: AdminError) -> AdminError:
        """Turn the refusal of an old certificate into a lost connection, if there is a new one."""
        if error.code != Code.PERMISSION or self._tls is None or not self._tls.outdated:
            return error
        message = f"{self.endpoint} refused the former certificate: {error.message}"
        return AdminError(Code.CONNECT, message, details={"socket": self.endpoint})

    def _not_greeted(self, call: Call[Any]) -> AdminError:
        """Return an error that explains why a port did not answer the hello."""
        endpoint, tls, code = self.endpoint, self._tls, Code.CONNECT
        hint = "use the address of the node's --client-listen"
        if self._first_bytes == b"HTTP/":
            code = Code.UNSUPPORTED_VERSION
            why = "answers only HTTP: it is a raftd older than 0.2.0, or not the client port"
            hint += ", and upgrade raftd if it is older"
        elif self._first_bytes.startswith(_TLS_RECORD_TYPES):
            why, hint = "speaks TLS", "write https:// and give a client certificate"
        elif self._refusal is not None and self._refusal.code != Code.INTERNAL:
            return connection_lost(call, endpoint, sent=False, refusal=self._refusal)
        elif self._first_bytes:
            why = "answers in another protocol: it is not the client port of a raftd"
        elif tls is None:
            why = (
                "closed the connection without an answer: the port needs https://, is not the "
                "client port, or is that of a raftd older than 0.2.0"
            )
        elif not tls.established:
            why = (
                "closed the connection during the TLS handshake: the port does not speak TLS, or "
                "a load balancer has no node behind it"
            )
            hint += "; one with --insecure-clients is reached by http://"
        else:
            why = "closed the connection after the TLS handshake"
            hint = "the node's log says whether it refused the client certificate"
        # Unlike silence, an answer in another protocol is not that of a node which restarts.
        retryable = code == Code.CONNECT and not self._first_bytes
        details = {"socket": endpoint}
        return AdminError(
            code, f"{endpoint} {why}", hint=hint, retryable=retryable, details=details
        )
