"""The proposals of clients: held, appended or forwarded, and answered when they are applied.

The leader appends the proposals of its clients. Other nodes forward theirs in frames that name the
leader's term; `pending.py` says why that makes outcomes definite. Refusals come back in frames too.
The node that took a proposal answers its client when it applies the entry itself.
"""

from collections.abc import Callable, Container, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

from raft import ProposalDropped
from raftd.consensus.admission import CROWD, AdmittedRequests
from raftd.consensus.cluster_view import ClusterView
from raftd.consensus.context import NodeContext
from raftd.consensus.forwarded import (
    CODE_CHANGING,
    DROP_CODES,
    PASSING_DROPS,
    Confirm,
    ForwardedProposals,
    changing_error,
)
from raftd.consensus.pending import (
    HOLD_ELECTIONS,
    CallbackClient,
    Client,
    FutureClient,
    PendingProposals,
    Proposal,
    no_such_machine,
    over_limit,
)
from raftd.consensus.throttle import is_from_client
from raftd.state_machine.applier import Applied
from raftd.telemetry.timing import Durations
from raftwire.envelope import (
    CONTROL,
    PROPOSAL,
    machine_name,
    pack_named,
    pack_origin,
    unpack_origin,
)
from raftwire.errors import AdminError, Code, Outcome
from raftwire.limits import ENTRIES_PER_FRAME_MAX, MIB
from raftwire.peer import ControlCommand, PeerFrame
from raftwire.proto.peer_pb2 import ForwardRefused

_FORWARD_BYTES_MAX: Final = 4 * MIB
"""Of the commands in one frame; this leaves enough of the frame for their contexts."""

_BATCH_BYTES: Final = MIB // 4
_BATCH_FORWARDS: Final = 16
"""A leader lets its next batch grow to so many bytes of its own clients, or frames of followers."""

_CHECKS_PER_TURN: Final = 256
"""Of held proposals, up to `_BATCH_BYTES`: a check may decode the arguments of a call."""

_DATA: Final = attrgetter("data")
_SEQUENCE: Final = attrgetter("sequence")
_NOOP: Final = ControlCommand(noop={}).SerializeToString()

_HELD_CODES: Final = frozenset(
    {Code.NO_LEADER.value, Code.NOT_LEADER.value, Code.TRANSFER_IN_PROGRESS.value}
)
"""After these refusals of a leader a forwarded proposal is held for the next one."""


Check = Callable[[str, bytes], AdminError | None]
"""Returns the refusal of a command for a state machine; None: all members can apply it."""


class Proposals(AdmittedRequests):
    """The proposals of this node's clients, and those that followers forward to it."""

    def __init__(self, context: NodeContext, cluster: ClusterView) -> None:
        super().__init__("proposals", context, cluster)
        self._frees_space, self._schedule = context.owner.frees_space, context.schedule
        self._throttle, self._append_window = context.throttle, context.append_window
        # Why this node refuses proposals whenever it leads; None: it takes them. A follower passes
        # its clients' proposals to the leader whatever its own disk is like.
        self.refusal: AdminError | None = None
        self.apply_lag = (
            0  # Committed entries that wait to be applied; as of the last batch or tick.
        )
        # From taking a client's proposal to answering it, for those that were applied.
        self.times = Durations()
        self._sequence = 0
        self._outdated = 0  # The last sequence number whose checks may no longer hold.
        self.waiting = PendingProposals(HOLD_ELECTIONS * context.config.election_timeout)
        self.forwarded = ForwardedProposals(context, self)
        self._forward_after = 0.0
        # A held proposal may have a condition, so each must be checked, at most until then.
        self._has_conditions = False
        self._conditions_until = 0.0
        self.guard("", (), (), lambda machine, data: None, lambda refusal, *_: refusal)

    def __len__(self) -> int:
        """Return the number of proposals that wait for an answer."""
        return len(self.waiting)

    @property
    def held(self) -> int:
        """Number of proposals that no leader has received yet."""
        return len(self.waiting.held)

    @property
    def batch_is_small(self) -> bool:
        """Whether so little waits for the next turn that appending it later saves work."""
        return (
            self.waiting.held_bytes < _BATCH_BYTES and len(self.forwarded.frames) < _BATCH_FORWARDS
        )

    # --- from clients -------------------------------------------------------------------------

    def guard(
        self,
        default: str,
        hosted: Container[str],
        checked: Container[str],
        check: Check,
        confirm: Confirm,
    ) -> None:
        """Set the state machines, and ``check`` for the commands of those in ``checked``."""
        self._default, self.hosted, self._checked, self._check = default, hosted, checked, check
        self.confirm = confirm

    def propose(
        self,
        client: Client,
        request_id: int,
        data: bytes,
        key: str,
        seconds: float,
        machine: str = "",
        expect_index: int = 0,
    ) -> AdminError | None:
        """Take a proposal, and tell ``client`` its outcome in time; or return the refusal.

        Args:
            machine: The name of its state machine; empty: the default one.
            expect_index: It is appended by this node at this index, or not at all.
        """
        config = self._config
        if len(data) > config.max_entry_bytes:
            size, words = len(data), f"the proposal has {len(data)} bytes"
            return over_limit(
                "max_entry_bytes", size, config.max_entry_bytes, words, Code.TOO_LARGE
            )
        if machine == self._default:
            machine = ""
        if (machine or "" in self._checked) and (refusal := self.vet(machine, data)) is not None:
            return refusal
        if self.refusal is not None and self._stays_leader and not self._frees_space(data, machine):
            return self.refusal
        if self.apply_lag > config.max_apply_lag > 0:
            words = f"{self.apply_lag} committed entries wait to be applied"
            return over_limit("max_apply_lag", self.apply_lag, config.max_apply_lag, words)
        refusal = self._hold(PROPOSAL, client, request_id, data, key, seconds, machine)
        if expect_index and refusal is None:
            self._bind_to_term().expect_index = expect_index
        return refusal

    def _bind_to_term(self) -> Proposal:
        """Let only the present leadership of this node append the newest proposal; return it."""
        proposal = self.waiting.held[-1]
        proposal.only_in_term = self._raft.term if self._raft.leader_id == self._id else -1
        self._has_conditions = True
        self._conditions_until = max(self._conditions_until, proposal.deadline)
        return proposal

    def vet(self, machine: str, data: bytes) -> AdminError | None:
        """Return an error unless all members can apply a command."""
        if machine and machine not in self.hosted:
            return no_such_machine(machine)
        return self._check(machine, data) if machine in self._checked else None

    def takes_space(self, context: bytes, data: bytes) -> bool:
        """Return whether `refusal` holds for a command."""
        if context[0] == CONTROL:
            return is_from_client(CONTROL, data)
        return not self._frees_space(data, machine_name(context))

    @property
    def _stays_leader(self) -> bool:
        return self._raft.leader_id == self._id and not self._raft.lead_transferee

    def propose_control(
        self,
        client: Client,
        request_id: int,
        data: bytes,
        seconds: float,
        *,
        local: bool = False,
        first: bool = False,
        urgent: bool = True,
    ) -> AdminError | None:
        """Take a command of the daemon itself; as `propose`.

        Args:
            local: It rests on what this leader has checked, so it is refused in a later term.
            first: It is appended before the proposals that are held now.
            urgent: It overtakes those that wait for the append window, except other urgent ones.
        """
        if self.refusal is not None and self._stays_leader and is_from_client(CONTROL, data):
            return self.refusal
        refusal = self._hold(CONTROL, client, request_id, data, "", seconds)
        if refusal is None and local:
            self._bind_to_term()
        if refusal is None and urgent:
            self.waiting.mark_urgent()
        if refusal is None and first:
            self.waiting.held.rotate(1)
        return refusal

    def _hold(
        self,
        kind: int,
        client: Client,
        request_id: int,
        data: bytes,
        key: str,
        seconds: float,
        machine: str = "",
    ) -> AdminError | None:
        proposals, config = self.waiting, self._config
        waiting = len(proposals.held) + len(proposals.pending)
        if waiting >= CROWD:
            self.crowded = True
        if (full := self._full(waiting)) is not None:
            return full
        if proposals.held_bytes + len(data) > config.max_pending_bytes:
            held, most = proposals.held_bytes, config.max_pending_bytes
            words = f"{held} bytes of proposals wait for a leader"
            return over_limit("max_pending_bytes", held, most, words)
        now = self._loop.time()
        self._sequence = sequence = self._sequence + 1
        if machine:
            origin = pack_named(self._id, self._incarnation, sequence, key, machine)
        else:
            origin = pack_origin(kind, self._id, self._incarnation, sequence, key)
        proposals.hold(Proposal(sequence, origin, data, client, request_id, now + seconds, now))
        self._schedule()
        return None

    async def control(
        self, command: ControlCommand, seconds: float, *, local: bool = False
    ) -> Applied:
        """Replicate a command of the daemon itself; return its entry once it is applied here."""
        client = FutureClient()
        refused = self.propose_control(client, 0, command.SerializeToString(), seconds, local=local)
        applied: Applied = await client.result(refused)
        return applied

    def submit(self, command: ControlCommand, seconds: float, *, local: bool = False) -> None:
        """Propose a command of the daemon itself; the outcome is not reported."""
        self.propose_control(CallbackClient(), 0, command.SerializeToString(), seconds, local=local)

    def withdraw(self, matches: Callable[[ControlCommand], object], error: AdminError) -> None:
        """Fail the matching commands of the daemon itself that no leader has received yet."""
        kept, withdrawn = list[Proposal](), list[Proposal]()
        for each in self.waiting.take_held():
            found = each.context[0] == CONTROL and matches(ControlCommand.FromString(each.data))
            (withdrawn if found else kept).append(each)
        self.waiting.give_back(kept)
        self._fail(withdrawn, error)

    def receive_refusal(self, refused: ForwardRefused) -> None:
        """A leader has refused forwarded proposals: they will not be applied."""
        if refused.incarnation != self._incarnation:
            return
        again: list[Proposal] = []
        for sequence in refused.sequences:
            proposal = self.waiting.pending.get(sequence)
            if proposal is None or proposal.term != refused.term:
                continue  # It was sent to a later leader since, which may append it.
            del self.waiting.pending[sequence]
            if refused.details.get("reason") == CODE_CHANGING:
                # It may last, and holding this proposal would delay all others.
                self._fail((proposal,), changing_error(refused.message))
                continue
            if refused.code in _HELD_CODES:
                again.append(proposal)
                continue
            error = AdminError(
                refused.code,
                refused.message,
                hint=refused.hint,
                outcome=Outcome.NOT_APPLIED,
                retry_after_ms=refused.retry_after_ms,
                details=refused.details,
            )
            if refused.code == Code.UNSUPPORTED:
                # 0.3.0 sends no details, and a caller needs this one to try an earlier version.
                error.details.setdefault("reason", "lacks")
            self._fail((proposal,), error)
        if again:
            # Wait a moment for the next leader instead of asking the same one again and again.
            self._forward_after = self._loop.time() + self._config.heartbeat / 2
            self.waiting.give_back_refused(again)
        self._schedule()

    # --- to the leader ------------------------------------------------------------------------

    def turn(self) -> None:
        """Append or forward the proposals that have arrived since the last turn."""
        if self._append_window.size and self._stays_leader:
            self._turn_within(self._append_window.available())
            return
        self.forwarded.turn()
        if self.waiting.held:
            self._send_proposals()

    def _turn_within(self, count: int) -> None:
        """As leader, append about ``count`` proposals; forwarded ones and its own get half each."""
        self.forwarded.expire(self._loop.time())
        # Renewals of leases and steps of membership changes must not wait for the clients' writes.
        if self._cluster.quorum_linked and (urgent := self.waiting.take_urgent()):
            before = self._raft.raft_log.last_index()
            self._append_with_conditions(urgent)
            self._append_window.exempt_after(before)  # Or many renewals would keep the clients out.
        if not count:
            return
        if self.forwarded.frames and self.waiting.held:
            count = (count + 1) // 2
        self.forwarded.take(count)
        if self.waiting.held:
            self._send_proposals(count)
        if self._cluster.quorum_linked and self._append_window.available():
            self.resume()  # Some were refused, so no applied entry may wake the others.

    def append_ahead(self, propose: Callable[[], None]) -> None:
        """As leader, append the proposals that ``propose`` makes at once, or refuse them.

        They overtake all that wait, and the append window does not hold them back.
        """
        with self.waiting.set_aside():
            propose()
            if self.waiting.held and self._stays_leader:
                self._send_proposals()
            if refused := self.waiting.take_held():
                words = "the leader cannot append entries now"
                self._fail(refused, AdminError(Code.NO_LEADER, words))

    def resume(self) -> None:
        """Schedule a turn if proposals wait to be appended or forwarded."""
        if self.forwarded.frames or self.waiting.held:
            self._schedule()

    def update_window(self) -> None:
        """Update the limit for proposals that wait."""
        proposals = self.waiting
        self._update_window(
            self._counters.proposals_applied,
            len(proposals),
            proposals.waiting_since(),
        )

    def new_leader(self) -> None:
        """There is a new leader: held proposals go to it at once."""
        self._forward_after = 0.0

    def check_again(self) -> None:
        """Repeat the checks of all proposals so far, if this node comes to append them."""
        self._outdated = self._sequence

    def _still_allowed(self, proposals: list[Proposal]) -> list[Proposal]:
        """Repeat outdated checks; return the proposals to append in this turn."""
        allowed, count, size = [], 0, 0
        for at, each in enumerate(proposals):
            if count >= _CHECKS_PER_TURN or size >= _BATCH_BYTES:
                self.waiting.give_back(proposals[at:])
                self._schedule()
                break
            if each.sequence <= self._outdated and each.context[0] != CONTROL:
                count, size = count + 1, size + len(each.data)
                if not self._passes(each):
                    continue
            allowed.append(each)
        return allowed

    def _passes(self, proposal: Proposal) -> bool:
        """As leader, refuse a held proposal unless it passes the checks of a forwarded one."""
        machine, data = machine_name(proposal.context), proposal.data
        refusal, fail = self.vet(machine, data), partial(self._fail, (proposal,))
        if refusal is None and self.refusal is not None and not self._frees_space(data, machine):
            refusal = self.refusal
        client, seconds = CallbackClient(fail), proposal.deadline - self._loop.time()
        if refusal and (error := self.confirm(refusal, machine, data, client, seconds)):
            fail(error)
        return refusal is None

    def _send_proposals(self, count: int = 0) -> None:
        """Append or forward the held proposals, if there is a leader; ``count``: only so many."""
        leader_id = self._raft.leader_id
        if not leader_id:
            return
        if leader_id == self._id:
            # Without a majority the outcome would only become unknown.
            if self._cluster.quorum_linked and not self._raft.lead_transferee:
                proposals = self.waiting.take_held(count)
                if min(map(_SEQUENCE, proposals)) <= self._outdated:
                    proposals = self._still_allowed(proposals)
                if self._has_conditions:
                    self._append_with_conditions(proposals)
                elif proposals:
                    self._append(proposals)
        elif self._network.reachable(leader_id) and self._loop.time() >= self._forward_after:
            proposals = self.waiting.take_held()
            if self._has_conditions:
                self._fail([each for each in proposals if each.only_in_term], self._deposed())
                proposals = [each for each in proposals if not each.only_in_term]
            if proposals and (unsent := self._forward(leader_id, proposals)):
                self.waiting.give_back(unsent)

    def _append_with_conditions(self, proposals: list[Proposal]) -> None:
        """Append proposals; a condition is checked just before its proposal would get an index."""
        for conditional, run in groupby(proposals, key=lambda each: each.only_in_term != 0):
            if not conditional:
                self._append(list(run))
                continue
            for proposal in run:
                index = self._raft.raft_log.last_index() + 1
                if proposal.only_in_term != self._raft.term:
                    self._fail((proposal,), self._deposed())
                elif proposal.expect_index in (0, index):
                    self._append([proposal])
                else:
                    words = f"the entry would get index {index}, not {proposal.expect_index}"
                    self._fail((proposal,), AdminError(Code.PRECONDITION, words))

    def _deposed(self) -> AdminError:
        words = f"the term of leader {self._id} ended before it appended the proposal"
        return AdminError(Code.NOT_LEADER, words, details={"leader": self._raft.leader_id})

    def _append(self, proposals: list[Proposal]) -> None:
        term = self._raft.term
        try:
            self._throttle.append([(p.context, p.data) for p in proposals])
        except ProposalDropped as error:
            if len(proposals) > 1 and error.reason not in PASSING_DROPS:
                # One of them may be too large, or only some of them fit.
                half = len(proposals) // 2
                self._append(proposals[:half])
                self._append(proposals[half:])
                return
            if error.reason in PASSING_DROPS:
                self.waiting.give_back(proposals)
            else:
                self._fail(proposals, AdminError(DROP_CODES[error.reason], error.message))
        else:
            self.waiting.sent(proposals, term)

    def _forward(self, leader_id: int, proposals: list[Proposal]) -> list[Proposal]:
        """Forward proposals to the leader, in several frames if need be; return those not sent."""
        if len(proposals) > 1 and (
            len(proposals) > ENTRIES_PER_FRAME_MAX
            or sum(map(len, map(_DATA, proposals))) > _FORWARD_BYTES_MAX
        ):
            half = len(proposals) // 2
            if unsent := self._forward(leader_id, proposals[:half]):
                return unsent + proposals[half:]
            return self._forward(leader_id, proposals[half:])
        term, frame = self._raft.term, PeerFrame()
        add = frame.forward.entries.add
        for proposal in proposals:
            # Only the leader of this term may append it.
            add(term=term, context=proposal.context, data=proposal.data)
        if not self._network.send_frame(leader_id, frame):
            return proposals
        self.waiting.sent(proposals, term)
        self._counters.proposals_forwarded += len(proposals)
        return []

    # --- outcomes -----------------------------------------------------------------------------

    def answer(self, applied: Sequence[Applied]) -> bool:
        """Answer the clients whose proposals were applied; return whether there was one."""
        now = self._loop.time()
        youngest: Proposal | None = None
        for one in applied:
            if one.incarnation == self._incarnation and one.node == self._id:
                proposal = self.waiting.pending.pop(one.sequence, None)
                if proposal is not None:
                    youngest = proposal
                    self._counters.proposals_applied += 1
                    self.times.note(now - proposal.started)
                    proposal.client.proposal_applied(proposal.request_id, one)
        if youngest is None:
            return False
        self._admission.took(now - youngest.started)
        return True

    def retry_from_old_terms(self, term: int) -> None:
        """Retry the proposals sent to leaders of earlier terms: those will never be applied."""
        lost = self.waiting.of_earlier_terms(term)
        if not lost:
            return
        now = self._loop.time()
        error = AdminError(
            Code.NOT_LEADER,
            "leadership changed before the proposal was committed; it was not applied and will not "
            "be",
            hint="propose it again",
            outcome=Outcome.NOT_APPLIED,
            retryable=True,
        )
        may_hold = self.waiting.may_hold
        self._fail([proposal for proposal in lost if not may_hold(proposal, now)], error)
        self.waiting.give_back([proposal for proposal in lost if may_hold(proposal, now)])
        self._schedule()

    def fail_covered_by_snapshot(self, term: int) -> None:
        """A snapshot of ``term`` was installed: the outcome of earlier proposals is unknown."""
        words = "this node caught up by a snapshot, which does not name the proposals it holds"
        error = AdminError(Code.LEADERSHIP_LOST_UNKNOWN, words)
        self._fail(self.waiting.of_earlier_terms(term + 1), error)

    def reconnected(self, peer_id: int) -> None:
        """Look for forwarded writes that a former connection has lost."""
        if self._raft.leader_id not in (peer_id, 0):  # After a long outage it is forgotten.
            return
        pending = self.waiting.pending.values()
        if writes := [each.sequence for each in pending if each.context[0] != CONTROL]:
            self._probe_later(writes, self._raft.term, self._config.election_timeout)

    def _probe_later(self, sequences: list[int], term: int, seconds: float) -> None:
        at = self._loop.time() + self._config.election_timeout
        self._loop.call_at(at, partial(self._probe, sequences, term, seconds))

    def _probe(self, sequences: list[int], term: int, seconds: float) -> None:
        """Send an empty entry after these forwards: it overtakes only those that were lost.

        One that is merely slow must not fail, because a repetition does not get a long result.
        """

        def ended(result: Applied | AdminError) -> None:
            if isinstance(result, AdminError):
                self._probe_later(sequences, term, 2 * seconds)
            else:
                self._fail_lost(sequences, term)

        if doubtful := self._unanswered(sequences, term):
            seconds = min(seconds, max(each.deadline - each.started for each in doubtful))
            if self.propose_control(CallbackClient(ended), 0, _NOOP, seconds) is not None:
                # They may be what overloads this node. Only those with a key can be repeated.
                keyed = [p.sequence for p in doubtful if (o := unpack_origin(p.context)) and o.key]
                self._fail_lost(keyed, term)
                self._probe_later(sequences, term, seconds)

    def _unanswered(self, sequences: list[int], term: int) -> list[Proposal]:
        """Return those that wait for the leader of ``term``; a later term settles them itself."""
        found = filter(None, map(self.waiting.pending.get, sequences))
        return [proposal for proposal in found if proposal.term == term == self._raft.term]

    def _fail_lost(self, sequences: list[int], term: int) -> None:
        """Fail those that still wait, so that their clients can act before their timeouts.

        This node does not resend them: the refusal of a copy would be taken for "not applied".
        """
        lost = [self.waiting.pending.pop(p.sequence) for p in self._unanswered(sequences, term)]
        words = "the connection to the leader broke, and the proposal may have been lost with it"
        hint = "retry with its idempotency key; without one, first check whether it was applied"
        self._fail(lost, AdminError(Code.LEADERSHIP_LOST_UNKNOWN, words, hint=hint))

    def expire(self, now: float) -> None:
        """Fail the proposals that have timed out."""
        expired = self.waiting.expired(now)
        if now > self._conditions_until:
            self._has_conditions = False  # No proposal is held after its deadline.
        if expired:
            timeout = max(proposal.deadline - proposal.started for proposal in expired)
            window = self._append_window
            if window.size and self._stays_leader and self._cluster.quorum_linked:
                refusal = window.refusal()
            else:
                refusal = self._cluster.expired_error(timeout, now)
            self._end(expired, refusal, self._cluster.unknown_error())

    def leave(self) -> None:
        """This node is not a member any more: answer all clients that wait."""
        unknown = AdminError(
            Code.LEADERSHIP_LOST_UNKNOWN,
            f"node {self._id} was removed before it knew whether the proposal is applied",
            hint="look for it on a member, or repeat it there with the same key",
        )
        self._end(self.waiting.everything(), self._cluster.not_member_error(), unknown)

    def withhold(self) -> None:
        """This node is outvoted: fail all proposals, because their results could be wrong."""
        error = self._cluster.outvoted_error
        self._end(self.waiting.everything(), error(), error(Outcome.UNKNOWN))

    def stop(self) -> None:
        """The node stops: fail all proposals, each with its known or unknown outcome."""
        words = f"node {self._id} is stopping"
        held = AdminError(Code.SHUTTING_DOWN, f"{words}; the proposal was not passed on")
        words += " before it knows whether the proposal is applied"
        unknown = AdminError(Code.SHUTTING_DOWN, words, outcome=Outcome.UNKNOWN)
        self._end(self.waiting.everything(), held, unknown)

    def _end(self, proposals: Sequence[Proposal], held: AdminError, unknown: AdminError) -> None:
        """Fail proposals: ``held`` if no leader has received them, else with unknown outcome."""
        self._fail([proposal for proposal in proposals if not proposal.term], held)
        self._fail([proposal for proposal in proposals if proposal.term], unknown)

    def _fail(self, proposals: Sequence[Proposal], error: AdminError) -> None:
        if error.outcome is Outcome.UNKNOWN:
            self._counters.proposals_unknown += len(proposals)
        else:
            self._counters.proposals_refused += len(proposals)
        for proposal in proposals:
            proposal.client.request_failed(proposal.request_id, error)
