"""The leader's side of forwarding: it appends the proposals of followers, or refuses them."""

from collections import deque
from collections.abc import Callable, Container
from functools import partial
from struct import Struct
from typing import Final, NamedTuple, Protocol

from raft import DropReason, ProposalDropped
from raft.eraftpb import Entry
from raftd.consensus.context import NodeContext
from raftd.consensus.pending import (
    HOLD_ELECTIONS,
    CallbackClient,
    Client,
)
from raftd.consensus.validate import Reason, valid_forward
from raftwire.envelope import (
    NAMED,
    PROPOSAL,
    machine_name,
)
from raftwire.errors import AdminError, Code, in_lines
from raftwire.peer import PeerFrame
from raftwire.proto.peer_pb2 import Forward

_ORIGIN: Final = Struct(">QQQ")
"""Node, incarnation and sequence; they follow the kind in an entry's context."""

DROP_CODES: Final = {
    DropReason.TOO_LARGE: Code.TOO_LARGE,
    DropReason.UNCOMMITTED_LIMIT: Code.OVERLOADED,
    DropReason.TOO_MANY_READS: Code.OVERLOADED,
    DropReason.NO_LEADER: Code.NO_LEADER,
    DropReason.TRANSFERRING: Code.TRANSFER_IN_PROGRESS,
    DropReason.NOT_MEMBER: Code.NOT_LEADER,
    DropReason.CONF_PENDING: Code.CONF_PENDING,
    DropReason.FORWARDING_DISABLED: Code.NOT_LEADER,
}

PASSING_DROPS: Final = frozenset(
    {DropReason.NO_LEADER, DropReason.TRANSFERRING, DropReason.NOT_MEMBER}
)
"""After these refusals of the core a proposal is held for the next leader."""

CODE_CHANGING: Final = "code_changing"
"""The reason of a refusal that lasts until a change of a member's code is settled."""

Confirm = Callable[[AdminError, str, bytes, Client, float], AdminError | None]
"""Answers a client within so many seconds, after checking a refusal again; or returns an error."""


def lacks_error(lacking: dict[int, str], *, in_every_version: bool) -> AdminError:
    """Return the refusal of a command, given what the code of each member lacks for it."""
    details = {"reason": "lacks", "members": ",".join(map(str, lacking))}
    return AdminError(
        Code.UNSUPPORTED,
        in_lines(*(f"the code of node {k} lacks {what}" for k, what in lacking.items())),
        hint="run the new code on every member first",
        details=details | ({"call_versions": "all"} if in_every_version else {}),
    )


def changing_error(message: str) -> AdminError:
    """Return the refusal of a command that waits for code in doubt, or for a due command."""
    details = {"reason": CODE_CHANGING}
    return AdminError(Code.UNSUPPORTED, message, hint="try again", retryable=True, details=details)


class Guard(Protocol):
    """The checks that a leader makes of its own clients' proposals too."""

    refusal: AdminError | None
    hosted: Container[str]
    confirm: Confirm

    def vet(self, machine: str, data: bytes) -> AdminError | None:
        """Return an error unless all members can apply a command."""

    def takes_space(self, context: bytes, data: bytes) -> bool:
        """Return whether `refusal` holds for a command."""


class _Frame(NamedTuple):
    """Forwarded proposals that are neither appended nor refused yet."""

    arrived: float
    peer_id: int
    entries: list[Entry]
    size: int  # The bytes of the whole frame; 0 if there was no append window to wait for.


class ForwardedProposals:
    """The proposals that followers forward to this node."""

    def __init__(self, context: NodeContext, guard: Guard) -> None:
        self._context, self._guard = context, guard
        self._id, self._raft = context.id, context.raft
        self.frames: deque[_Frame] = deque()
        self._bytes = 0  # The sum of their sizes.
        # Whether a follower's own check of the default machine's commands is not enough.
        self.may_misjudge: Callable[[int], bool] = lambda peer_id: False

    def receive(self, peer_id: int, forward: Forward) -> None:
        """Take proposals that a follower forwards."""
        if entries := forward.entries[:]:
            context = self._context
            size = forward.ByteSize() if context.append_window.size else 0
            self.frames.append(_Frame(context.loop.time(), peer_id, entries, size))
            self._bytes += size
            context.schedule()

    def turn(self) -> None:
        """Append or refuse the proposals that have arrived since the last turn."""
        while self.frames:
            self._take_forward(*self._pop())

    def take(self, count: int) -> None:
        """Append or refuse the ``count`` oldest proposals."""
        while self.frames and count > 0:
            frame = self.frames[0]
            if len(frame.entries) > count:
                self.frames[0] = frame._replace(entries=frame.entries[count:])
            else:
                self._pop()
            self._take_forward(frame.peer_id, frame.entries[:count])
            count -= len(frame.entries)

    def expire(self, now: float) -> None:
        """Refuse the oldest that wait for the append window, by the limits of held proposals."""
        config = self._context.config
        oldest = now - HOLD_ELECTIONS * config.election_timeout
        while self.frames and (
            self.frames[0].arrived < oldest
            or self._bytes - self.frames[0].size > config.max_pending_bytes
        ):
            self._take_forward(*self._pop(), is_late=True)

    def _pop(self) -> tuple[int, list[Entry]]:
        _, peer_id, entries, size = self.frames.popleft()
        self._bytes -= size
        return peer_id, entries

    def _take_forward(self, peer_id: int, entries: list[Entry], *, is_late: bool = False) -> None:
        """Append the proposals of one frame; refuse those that this node may not append."""
        meant, limit = entries[0].term, self._context.config.max_entry_bytes
        checked = (NAMED, PROPOSAL) if self.may_misjudge(peer_id) else (NAMED,)
        good: list[tuple[bytes, bytes]] = []
        for entry in entries:
            context, data = entry.context, entry.data
            if entry.term != meant or not valid_forward(context, data, peer_id):
                self._context.refused(peer_id, Reason.BAD_FORWARD)
            elif len(data) > limit:
                words = f"the proposal has {len(data)} bytes; the limit of the leader is {limit}"
                details = {"limit": "max_entry_bytes", "value": len(data), "cap": limit}
                error = AdminError(Code.TOO_LARGE, words, details=details)
                self._refuse_forward(peer_id, meant, [context], error)
            elif context[0] not in checked or self._can_apply(peer_id, meant, context, data):
                good.append((context, data))
        if not good:
            return
        raft = self._raft
        # A node that is not a member has nothing to propose: a command may administer.
        if meant != raft.term or not raft.is_leader() or peer_id not in raft.prs.progress:
            words = f"node {self._id} does not lead in the term the proposal was meant for"
            contexts = [context for context, _ in good]
            self._refuse_forward(peer_id, meant, contexts, AdminError(Code.NOT_LEADER, words))
        elif is_late:
            contexts = [context for context, _ in good]
            self._refuse_forward(peer_id, meant, contexts, self._context.append_window.refusal())
        elif (
            self._guard.refusal is None
            or raft.lead_transferee
            or (good := self._refuse_writes(peer_id, good, self._guard.refusal))
        ):
            self._append_forwarded(peer_id, good)

    def _can_apply(self, peer_id: int, term: int, context: bytes, data: bytes) -> bool:
        """As leader, refuse a forwarded command unless all members can apply it."""
        if term != self._raft.term or not self._raft.is_leader():
            return True  # It is refused for that, and sent to the next leader.
        machine = machine_name(context)
        if (refusal := self._guard.vet(machine, data)) is None:
            return True
        # The follower may have applied entries that this leader has not.
        refuse = partial(self._refuse_unsupported, peer_id, term, context)
        seconds = self._context.config.election_timeout
        if error := self._guard.confirm(refusal, machine, data, CallbackClient(refuse), seconds):
            refuse(error)
        return False

    def _refuse_unsupported(
        self, peer_id: int, term: int, context: bytes, error: AdminError
    ) -> None:
        """Pass on a refusal; as NOT_LEADER unless it is final, since 0.3.0 retries only then."""
        if error.code != Code.UNSUPPORTED or error.retryable:
            error = AdminError(
                Code.NOT_LEADER, error.message, hint=error.hint, details=error.details
            )
        elif (machine := machine_name(context)) and machine not in self._guard.hosted:
            # The follower has it, so it is not the cluster that lacks it.
            error = lacks_error({self._id: f"the state machine {machine!r}"}, in_every_version=True)
        self._refuse_forward(peer_id, term, [context], error)

    def _refuse_writes(
        self, peer_id: int, items: list[tuple[bytes, bytes]], refusal: AdminError
    ) -> list[tuple[bytes, bytes]]:
        """Refuse forwarded proposals, except deletes and the daemon's own; return those."""
        refused = {context for context, data in items if self._guard.takes_space(context, data)}
        if refused:
            words = f"on leader {self._id}: {refusal.message}"
            error = AdminError(refusal.code, words, hint=refusal.hint, details=refusal.details)
            self._refuse_forward(peer_id, self._raft.term, sorted(refused), error)
        return [item for item in items if item[0] not in refused]

    def _append_forwarded(self, peer_id: int, items: list[tuple[bytes, bytes]]) -> None:
        try:
            self._context.throttle.append(items)
        except ProposalDropped as error:
            if len(items) > 1 and error.reason not in PASSING_DROPS:
                half = len(items) // 2
                self._append_forwarded(peer_id, items[:half])
                self._append_forwarded(peer_id, items[half:])
                return
            refusal = AdminError(DROP_CODES[error.reason], error.message)
            self._refuse_forward(peer_id, self._raft.term, [each for each, _ in items], refusal)

    def _refuse_forward(
        self, peer_id: int, term: int, contexts: list[bytes], error: AdminError
    ) -> None:
        frame = PeerFrame()
        refused = frame.refused
        refused.code, refused.message, refused.hint = str(error.code), error.message, error.hint
        refused.retry_after_ms = error.retry_after_ms
        refused.details.update(error.details)
        refused.leader, refused.term = self._raft.leader_id, term
        for context in contexts:
            _, incarnation, sequence = _ORIGIN.unpack_from(context, 1)
            refused.incarnation = incarnation
            refused.sequences.append(sequence)
        self._context.network.send_frame(peer_id, frame)
