"""Outgoing links: one connection to each member, redialed when it is lost.

A message that cannot be written to a live connection immediately is dropped, and the peer is
reported to the core as unreachable. Raft resends what matters, whereas a queue that outlived its
connection would deliver stale messages.

Raft also repeats messages that are merely slow to arrive. A connection loses nothing, so a link
leaves out a repetition while the first copy is in flight.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Final, NamedTuple, Protocol

from raft.eraftpb import ConfState, Message, MsgAppend, MsgHeartbeat, MsgSnapshot
from raftd.telemetry.logger import Log
from raftd.transport.checksums import SentFrames, seal_frame, sealed_head
from raftd.transport.dial import (
    ONCE,
    Dialer,
    HandshakeClosedError,
    Timeouts,
    advice_for,
    dial,
    dial_first,
    error_in_words,
)
from raftd.transport.flow import Flow
from raftd.transport.tls import PLAINTEXT, Security
from raftwire import limits
from raftwire.encoding import varint
from raftwire.frame import HEADER_BYTES, encode_frame
from raftwire.peer import Expectations, Hello, PeerFrame, RefusedByPeer

LINGER_SECONDS: Final = 3.0
"""Seconds for which a removed node dials and is dialed, so that it learns the new members."""

SILENT_CHECKS: Final = 3
"""A peer counts as unreachable after this many once-a-second checks without a frame."""
_VETTED_PROTOCOL: Final = 2
"""From this peer protocol on, the number proves compatibility: 0.1a and 0.1b both speak 1."""
_UNVETTED: Final = "connected, but its release is not known yet"
_FIRST_RELEASE: Final = "it seems to run release 0.1a, whose protocol is incompatible"
_FIRST_RELEASE_ADVICE: Final = (
    "stop all nodes of the cluster, upgrade them together, and start them again; that release "
    "allows no rolling upgrade"
)
_SILENT_ADVICE: Final = (
    "on its host: raftctl doctor; its process is stopped or stalled, or it cannot connect to "
    "this node"
)

_MESSAGES_TAG: Final = b"\x0a"
"""Field 1 (messages) of PeerFrame, length-delimited: frames are joined from encoded messages."""

_JOINED_MAX: Final = 64 * limits.KIB
"""Smaller frames are joined into one buffer, which is cheaper to write. Larger ones are written as
separate buffers, to avoid copying large values.
"""


_BULK_BYTES: Final = 4 * limits.KIB
"""A smaller write is not worth checking for repeated messages."""

_SMALL_BYTES: Final = 2 * limits.ENTRIES_PER_FRAME_MAX
"""A smaller message cannot exceed the entry limit of a frame: each entry takes two bytes or more.
"""


@lru_cache(maxsize=1024)
def _field_head(size: int) -> bytes:
    """Return the bytes before a message of ``size`` bytes in a frame."""
    return _MESSAGES_TAG + varint(size)


def encode_message_frames(messages: Sequence[Message], sealed: bool = False) -> list[bytes]:
    """Encode ``messages`` as frames within the limits, and return the buffers to write.

    A message too large for any frame is dropped. The core's size limits rule that out.
    """
    if len(messages) == 1:
        # The usual case, which needs none of the counting below.
        encoded = messages[0].SerializeToString()
        head = _field_head(len(encoded))
        if len(encoded) < _SMALL_BYTES:
            return [seal_frame(head + encoded) if sealed else encode_frame(head + encoded)]
        fits = len(head) + len(encoded) <= limits.PEER_FRAME_BYTES_MAX
        if fits and len(messages[0].entries) <= limits.ENTRIES_PER_FRAME_MAX:
            return [_frame_head((head, encoded), sealed) + head, encoded]
    buffers: list[bytes] = []
    parts: list[bytes] = []
    size = count = entries = 0
    for message in _split(messages):
        encoded = message.SerializeToString()
        head = _field_head(len(encoded))
        needed = len(head) + len(encoded)
        if needed > limits.PEER_FRAME_BYTES_MAX:
            continue
        carried = len(message.entries)
        if count and (
            size + needed > limits.PEER_FRAME_BYTES_MAX
            or count == limits.MESSAGES_PER_FRAME_MAX
            or entries + carried > limits.ENTRIES_PER_FRAME_MAX
        ):
            _add_frame(buffers, size, parts, sealed)
            parts = []
            size = count = entries = 0
        parts += (head, encoded)
        size += needed
        count += 1
        entries += carried
    if parts:
        _add_frame(buffers, size, parts, sealed)
    return buffers


def _frame_head(parts: Sequence[bytes], sealed: bool) -> bytes:
    return sealed_head(parts) if sealed else sum(map(len, parts)).to_bytes(HEADER_BYTES, "big")


def _add_frame(buffers: list[bytes], size: int, parts: list[bytes], sealed: bool) -> None:
    head = _frame_head(parts, sealed)
    if size < _JOINED_MAX:
        buffers.append(b"".join((head, *parts)))
    else:
        buffers.append(head)
        buffers += parts


def _split(messages: Sequence[Message]) -> Iterable[Message]:
    """Yield ``messages``, splitting any append that has too many entries for one frame."""
    for message in messages:
        if len(message.entries) <= limits.ENTRIES_PER_FRAME_MAX:
            yield message
            continue
        index, log_term = message.index, message.log_term
        for start in range(0, len(message.entries), limits.ENTRIES_PER_FRAME_MAX):
            part = Message()
            entries = message.entries[start : start + limits.ENTRIES_PER_FRAME_MAX]
            part.CopyFrom(message)
            del part.entries[:]
            part.entries.extend(entries)
            part.index, part.log_term = index, log_term
            yield part
            index, log_term = entries[-1].index, entries[-1].term


@dataclass(slots=True)
class LinkState:
    """The state of the link to a peer, for status reports."""

    reachable: bool = False
    since: float = 0.0  # Loop time of the last change.
    error: str = "not connected yet"
    advice: str = ""  # Advice for the operator; empty if there is none.
    handshake_closed: bool = False  # The last attempt ended with `HandshakeClosedError`.
    version: str = ""
    client_url: str = ""
    client_urls: Mapping[int, str] | None = None  # Those that it knows of the other members.
    incarnation: int = 0


class _Append(NamedTuple):
    """An append that was written, where it ends in its connection, and when it was written."""

    term: int
    after_index: int
    end: int
    written_at: float


class Link:
    """The connection to one peer, redialed with exponential backoff.

    When the peer's address changes, the new one is dialed at once, but the open connection stays in
    use until that succeeds. Closing first would lose messages in flight on all nodes at once, and a
    wrong address would cut off a working member.
    """

    held = False
    """True while the peer's release might misread Raft messages; see `LinkOwner.is_vetted`."""
    _append: _Append | None = None  # The last large one of the open connection.
    _heartbeat_end = 0  # Where the last heartbeat ends in the open connection, while it is slow.

    def __init__(self, outbound: "Outbound", peer_id: int, addresses: tuple[str, ...]) -> None:
        self._outbound = outbound
        self._loop = asyncio.get_running_loop()
        self.peer_id = peer_id
        self.addresses = addresses  # The peer's possible addresses, most likely first.
        self.state = LinkState(since=self._loop.time())
        self._dialer: Dialer | None = None
        self.dialed = ""  # The address of the open connection.
        self.resolved = ""  # The same after the lookup of its name.
        self._tried: tuple[str, ...] = ()  # The candidates at the time it was opened.
        self._heard, self._silent_checks = (
            0.0,
            0,
        )  # When the peer last sent a frame, and the checks since.
        self._wake = asyncio.Event()
        self._task = self._loop.create_task(self._run(), name=f"link-{peer_id}")
        self._logged_reason = ""
        self._sent = SentFrames()  # Of the open connection.

    @property
    def _transport(self) -> asyncio.Transport | None:
        """The open transport, or None."""
        transport = None if self._dialer is None else self._dialer.transport
        # A closed uvloop handle raises on any call, before connection_lost is delivered.
        return None if transport is None or transport.is_closing() else transport

    def write(self, frames: Sequence[bytes]) -> bool:
        """Send ``frames`` now; False if they were dropped: no connection, or its queue is full."""
        dialer, transport = self._dialer, self._transport
        if dialer is None or transport is None:
            return False
        if transport.get_write_buffer_size() > limits.PEER_QUEUE_BYTES_MAX:
            return False
        dialer.flow.written += sum(map(len, frames))
        transport.writelines(frames)
        return True

    def send_frame(self, frame: PeerFrame) -> bool:
        """Send a frame that nobody would repeat; False if it was dropped, as by `write`."""
        dialer = self._dialer
        return dialer is not None and self._write_kept(
            dialer, dialer.encode(frame.SerializeToString())
        )

    def _write_kept(self, dialer: Dialer, encoded: bytes) -> bool:
        offset = dialer.flow.written
        written = self.write((encoded,))
        if written and dialer.is_sealed:
            self._sent.keep(offset, encoded)
        return written

    def _send_again(self, dialer: Dialer, offset: int, marker: bytes) -> None:
        """Continue after a damaged frame; dial again if what was lost is no longer kept."""
        frames = self._sent.take_from(offset) if dialer is self._dialer else None
        if frames is not None:
            self._sent.origin = dialer.flow.written + len(marker)
        if not (
            frames is not None
            and self.write((marker,))
            and all(self._write_kept(dialer, frame) for frame in frames)
        ):
            dialer.abort()
        self._append, self._heartbeat_end = None, 0
        self._outbound.owner.message_dropped(self.peer_id)

    def send(self, messages: Sequence[Message]) -> bool:
        """Send Raft messages, except repetitions; False if they were dropped, as by `write`."""
        if (dialer := self._dialer) is None:
            return False
        flow, frames = dialer.flow, encode_message_frames(messages, dialer.is_sealed)
        if len(frames) == 1 and len(frames[0]) < _BULK_BYTES and not flow.is_slow:
            return self.write(frames)
        needed = self._without_repetitions(messages, flow)
        if not needed:
            return True
        if not self.write(
            frames
            if len(needed) == len(messages)
            else encode_message_frames(needed, dialer.is_sealed)
        ):
            return False
        for message in needed:
            if message.msg_type == MsgHeartbeat:
                self._heartbeat_end = flow.written
            elif message.msg_type == MsgAppend and message.entries:
                self._append = _Append(message.term, message.index, flow.written, self._loop.time())
        return True

    def _without_repetitions(self, messages: Sequence[Message], flow: Flow) -> list[Message]:
        """Leave out an append or a heartbeat if the last one like it is still in flight.

        The core answers each heartbeat response with another probe, or with more entries than its
        window allows. Without receipts nothing is known, so both rules end after a short time.
        """
        seconds, last = self._outbound.timeouts.unanswered, self._append
        in_flight = None
        if (
            last is not None
            and flow.received < last.end
            and (self._loop.time() - last.written_at < seconds or flow.progressed_within(seconds))
        ):
            in_flight = last.term, last.after_index
        beating = flow.received < self._heartbeat_end and flow.progressed_within(seconds / 2)
        needed = []
        for message in messages:
            if message.msg_type == MsgAppend and message.entries:
                if (message.term, message.index) == in_flight:
                    continue
                in_flight = message.term, message.index
            elif message.msg_type == MsgHeartbeat and beating and flow.is_slow:
                continue
            needed.append(message)
        return needed

    def discard_stale(self, leading_term: int) -> None:
        """Dial again if a slow connection is busy with entries of a term that has ended.

        They would compete with those of the new leader, and delay this node's votes.
        """
        last = self._append
        if last is not None and last.term != leading_term and self._dialer is not None:
            self._append, flow = None, self._dialer.flow
            if flow.window is not None and last.end - flow.received > flow.window:
                self._dialer.reset()

    def be_patient(self) -> None:
        """Keep the connection although another one to the same peer may crowd it out."""
        if self._dialer is not None:
            self._dialer.flow.be_patient()

    @property
    def queued_bytes(self) -> int:
        """Bytes waiting to be sent."""
        transport = self._transport
        return 0 if transport is None else transport.get_write_buffer_size()

    def dial_now(self) -> None:
        """Skip the backoff and dial now, because the peer has just connected to this node."""
        if self._dialer is None:
            self._wake.set()

    def move(self, addresses: tuple[str, ...]) -> None:
        """Replace the peer's addresses."""
        if addresses != self.addresses:
            self.addresses = addresses
            self._wake.set()

    def found_elsewhere(self, address: str) -> str:
        """Return the peer's actual address if ``address`` was tried and lost; else empty."""
        settled = self._dialer is not None and self._tried == self.addresses
        return self.dialed if settled and self.dialed != address in self.addresses else ""

    async def _run(self) -> None:
        outbound = self._outbound
        pauses = outbound.timeouts.pauses(outbound.random)
        while True:
            if self._dialer is not None and (
                self.dialed == self.addresses[0] or self._tried == self.addresses
            ):
                await self._sleep()
                if self._dialer is None:
                    await self._sleep(next(pauses))
                continue
            try:
                await self._connect()
                pauses = outbound.timeouts.pauses(outbound.random)
            except Exception as error:
                # Retry after any error.
                self.state.handshake_closed = isinstance(error, HandshakeClosedError)
                self._not_connected(error_in_words(error), advice_for(error))
                if isinstance(error, RefusedByPeer):
                    outbound.owner.refused(error)
                await self._sleep(next(pauses))

    async def _sleep(self, seconds: float | None = None) -> None:
        """Wait for a wake-up, or for ``seconds`` to pass."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._wake.wait()
        self._wake.clear()

    async def _connect(self) -> None:
        outbound, mine, addresses = self._outbound, self._outbound.owner.mine(), self.addresses
        address, dialer, reply = await dial_first(
            addresses,
            lambda address: dial(
                address,
                mine,
                Hello.RAFT,
                self.peer_id,
                security=outbound.security,
                timeouts=outbound.timeouts,
                count_damaged=outbound.count_damaged,
            ),
        )
        assert dialer.transport is not None
        dialer.transport.set_write_buffer_limits(high=limits.PEER_QUEUE_BYTES_MAX)
        state = self.state
        state.version, state.incarnation = reply.version, reply.incarnation
        state.client_url, state.client_urls = reply.client_url, dict(reply.client_urls)
        former, self._dialer = self._dialer, dialer
        self.dialed, self.resolved, self._tried = address, dialer.address, addresses
        self._append, self._heartbeat_end, flow = None, 0, dialer.flow
        self._sent, dialer.on_damaged = SentFrames(), partial(self._send_again, dialer)
        flow.on_progress = lambda: outbound.owner.peer_reads(self.peer_id)
        flow.on_window = lambda: outbound.owner.window_changed(self.peer_id, flow.window)
        if former is not None and former.transport is not None:
            former.transport.close()
        dialer.closed.add_done_callback(lambda _: self._lost(dialer))
        if reply.HasField("config"):
            self._outbound.owner.left_out(reply.config)
        if reply.protocol >= _VETTED_PROTOCOL or outbound.owner.is_vetted(
            self.peer_id, reply.incarnation
        ):
            self._reached()
            return
        self.held, self._silent_checks = True, 0
        if state.reachable:
            self._not_reached(_UNVETTED, "")
        state.error = _UNVETTED

    def _reached(self) -> None:
        state = self.state
        state.reachable, state.error, state.advice = True, "", ""
        state.since, state.handshake_closed = self._loop.time(), False
        self._logged_reason, self._silent_checks, self.held = "", 0, False
        self._outbound.log.info("peer connected", peer=self.peer_id, addr=self.dialed)
        self._outbound.owner.link_up(self.peer_id)

    def check_silence(self, heard: float) -> None:
        """Check once a second whether the peer is silent. ``heard`` is the time of its last frame.

        The connection of a stopped or stalled process stays open, so only silence reveals it. The
        link stays in use, because the peer may still receive but be unable to connect back.
        """
        self._silent_checks = self._silent_checks + 1 if heard == self._heard or self.held else 0
        self._heard = heard
        self._sent.age()
        if self._silent_checks == SILENT_CHECKS and self.held and self._dialer is not None:
            self._not_reached(_FIRST_RELEASE, _FIRST_RELEASE_ADVICE)
        if self._silent_checks == SILENT_CHECKS and self.state.reachable:
            self._not_reached("connected, but silent", _SILENT_ADVICE)
            self.state.since -= SILENT_CHECKS  # The silence began that many seconds ago.

    def heard_again(self) -> None:
        """Mark the link as up again after a frame from the peer."""
        if self._dialer is not None:
            self._reached()

    def _lost(self, dialer: Dialer) -> None:
        """Handle a closed connection, unless it has already been replaced."""
        if self._dialer is dialer:
            self._dialer = None
            self._not_connected(dialer.closed.result())
            self._wake.set()

    def _not_connected(self, reason: str, hint: str = "") -> None:
        if self._dialer is None:
            self._not_reached(reason, hint)
        elif fields := self._log_fields(reason, hint):
            self._outbound.log.warning("new address of a peer not reached", **fields)

    def _log_fields(self, reason: str, hint: str) -> dict[str, object]:
        """Return the fields to log for a failure; empty if its reason has already been logged."""
        if reason == self._logged_reason:
            return {}
        self._logged_reason = reason
        about = {"peer": self.peer_id, "addr": ", ".join(self.addresses), "reason": reason}
        return about | ({"advice": hint} if hint else {})

    def _not_reached(self, reason: str, hint: str) -> None:
        state = self.state
        was = state.reachable
        if was or not state.error:
            state.since = self._loop.time()
        state.reachable, state.error, state.advice = False, reason, hint
        if fields := self._log_fields(reason, hint):
            self._outbound.log.warning("peer unreachable", **fields)
        if was:
            self._outbound.owner.link_lost(self.peer_id)

    def close(self) -> None:
        """Stop dialing, and close the connection after flushing it."""
        self._task.cancel()
        if self._dialer is not None and self._dialer.transport is not None:
            self._dialer.transport.close()
        self._dialer = None


class LinkOwner(Protocol):
    """Receives the links' callbacks."""

    def mine(self) -> Expectations:
        """Return this node's identity, for the hello."""

    def message_dropped(self, peer_id: int) -> None:
        """A message to a peer could not be sent."""

    def send_snapshot(self, message: Message) -> None:
        """Send a snapshot, which uses its own connection."""

    def link_up(self, peer_id: int) -> None:
        """The link to a peer is connected."""

    def is_vetted(self, peer_id: int, incarnation: int) -> bool:
        """Return whether a process with protocol 1 is known to be compatible."""

    def link_lost(self, peer_id: int) -> None:
        """The link to a peer is not connected any more."""

    def peer_reads(self, peer_id: int) -> None:
        """A peer has sent a receipt."""

    def window_changed(self, peer_id: int, window: int | None) -> None:
        """The link to a peer is slow and should carry this many bytes at once; None: it is not."""

    def refused(self, error: RefusedByPeer) -> None:
        """A peer has refused this node's hello."""

    def left_out(self, config: ConfState) -> None:
        """A peer has answered the hello with a configuration that lacks this node."""


class Outbound:
    """The links to all peers."""

    new_link: "Callable[[Outbound, int, tuple[str, ...]], Link]" = Link

    def __init__(
        self,
        owner: LinkOwner,
        log: Log,
        *,
        security: Security = PLAINTEXT,
        timeouts: Timeouts = ONCE,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.owner = owner
        self.timeouts = timeouts
        self.log = log
        self.security = security
        self.random = random.Random()  # noqa: S311  (only for jitter)
        self.dropped = 0
        self.damaged = 0  # Frames from the other end that did not match their checksum.
        self._links: dict[int, Link] = {}
        self._leaving: dict[int, asyncio.TimerHandle] = {}
        self._closed = False

    def set_peers(self, addresses: Mapping[int, tuple[str, ...]]) -> None:
        """Keep links to exactly these peers. Other links close after a few seconds."""
        if self._closed:
            return  # Connections that close during shutdown still trigger this call.
        for peer_id, address in addresses.items():
            if peer_id in self._leaving:
                self._leaving.pop(peer_id).cancel()
            link = self._links.get(peer_id)
            if link is not None:
                link.move(address)
            else:
                self._links[peer_id] = self.new_link(self, peer_id, address)
        for peer_id in self._links.keys() - addresses.keys() - self._leaving.keys():
            # Not closed yet: the entry that removes the peer has still to be sent.
            self._leaving[peer_id] = self._loop.call_later(LINGER_SECONDS, self._drop, peer_id)

    def _drop(self, peer_id: int) -> None:
        self._leaving.pop(peer_id, None)
        link = self._links.pop(peer_id, None)
        if link is None:
            return
        link.close()
        if link.state.reachable:
            link.state.reachable = False
            # Fail the requests that were relayed over it.
            self.owner.link_lost(peer_id)

    def links(self) -> list[Link]:
        """Return all links."""
        return list(self._links.values())

    def link(self, peer_id: int) -> Link | None:
        """Return the link to a peer; None if there is none."""
        return self._links.get(peer_id)

    def reachable(self, peer_id: int) -> bool:
        """Whether the link to a peer is up."""
        link = self._links.get(peer_id)
        return link is not None and link.state.reachable

    def send(self, messages: Sequence[Message]) -> None:
        """Send Raft messages, with one write per peer."""
        by_peer: dict[int, list[Message]] = {}
        for message in messages:
            if message.msg_type == MsgSnapshot:
                self.owner.send_snapshot(message)
            else:
                by_peer.setdefault(message.to, []).append(message)
        for peer_id, group in by_peer.items():
            link = self._links.get(peer_id)
            if link is None or link.held or not link.send(group):
                self.dropped += len(group)
                self.owner.message_dropped(peer_id)

    def send_frame(self, peer_id: int, frame: PeerFrame) -> bool:
        """Send one frame; False if it was dropped."""
        link = self._links.get(peer_id)
        return link is not None and link.send_frame(frame)

    def count_damaged(self, peer_id: int) -> None:
        """Count a damaged answer; the first, and every 100th, is logged."""
        self.damaged += 1
        if self.damaged % 100 == 1:
            peer = f"node {peer_id}" if peer_id else "a member of --join"
            self.log.warning("frame damaged", peer=peer, times=self.damaged)

    def close(self) -> None:
        """Close all links permanently."""
        self._closed = True
        for handle in self._leaving.values():
            handle.cancel()
        for link in [*self._links.values()]:
            link.close()
        self._links.clear()
