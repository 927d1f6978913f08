"""Encodes answers to clients, each with a header: this node's id, the leader and the term."""

from time import time_ns
from typing import Final

from raft import InvariantViolation
from raftd.consensus.pending import Query
from raftd.member import Member
from raftd.state_machine.applier import Applied, ApplyOutcome
from raftd.state_machine.hosted import read_refusal
from raftd.state_machine.interface import CommandRefused
from raftd.storage.kvstore import StoreError
from raftd.telemetry.logger import Log
from raftd.telemetry.timing import now_ms
from raftwire.admin import Response, error_from_message, error_to_message
from raftwire.errors import AdminError, Code, Outcome

_APPLIED: Final = ApplyOutcome.APPLIED
_APPLIED_NUMBER: Final = Outcome.APPLIED.number

_SHORT_TEXT: Final = 4096
"""Characters that remain of each text in an error that is too large to be sent."""


class Answers:
    """Encodes the answers of one node; the parts that many share are encoded once."""

    def __init__(self, member: Member, log: Log) -> None:
        self._log = log
        self._machine_failure = ""
        self._view = member.consensus.cluster
        self._applier = member.applier
        self._cluster_id = member.identity.cluster_id.hex()
        self._failure: AdminError | None = None
        self._failure_encoded = b""
        self._header_fields = (-1, -1, -1)
        self._header_message = Response(node=self._view.id, cluster_id=self._cluster_id)
        self._header_encoded = b""

    def with_header(self, response: Response) -> Response:
        """Add this node's header to an answer, unless it has that of another node."""
        if not response.node:
            view = self._view
            response.node, response.leader, response.term = view.id, view.last_leader, view.term
            response.cluster_id = self._cluster_id
            response.as_of_ms = now_ms()
        return response

    def _header(self) -> bytes:
        """Return the encoded header: the same bytes for all answers of a millisecond."""
        fields = (self._view.last_leader, self._view.term, time_ns() // 1_000_000)
        if fields != self._header_fields:
            header = self._header_message
            header.leader, header.term, header.as_of_ms = self._header_fields = fields
            self._header_encoded = header.SerializeToString()
        return self._header_encoded

    def error(self, request_id: int, error: AdminError) -> bytes:
        """Return a refusal. In an overload the same one goes to thousands of clients."""
        if error is not self._failure:
            self._failure = error
            self._failure_encoded = Response(error=error_to_message(error)).SerializeToString()
        # Encoded messages one after the other are one message with the fields of all.
        head = Response(id=request_id).SerializeToString()
        return head + self._header() + self._failure_encoded

    def too_large(self, encoded: bytes, most: int, hint: str) -> bytes:
        """Return the error in place of an answer that cannot be sent; it keeps the outcome."""
        response = Response.FromString(encoded)
        if response.HasField("error"):
            error = error_from_message(response.error)
            error.message = f"{error.message[:_SHORT_TEXT]} [truncated]"
            error.details = {name: text[:_SHORT_TEXT] for name, text in error.details.items()}
            return self.error(response.id, error)
        details = {"limit": "size of an answer", "value": len(encoded), "cap": most}
        subject, outcome = "the answer", Outcome.NOT_APPLIED
        if index := response.propose.index:
            subject = f"the command was applied as entry {index}, but its result"
            outcome, details["index"] = Outcome.APPLIED, index
        text = f"{subject} has {len(encoded)} bytes, and at most {most} can be sent this way"
        error = AdminError(Code.TOO_LARGE, text, hint=hint, outcome=outcome, details=details)
        return self.error(response.id, error)

    def proposal(self, request_id: int, applied: Applied) -> bytes:
        """Return the answer to a proposal that was applied."""
        if applied.outcome != _APPLIED:
            return self.error(request_id, refused_by_machine(applied))
        response = Response()
        response.id = request_id
        reply = response.propose
        reply.index = applied.index
        reply.term = applied.term
        reply.outcome = _APPLIED_NUMBER  # type: ignore[assignment]
        reply.result = applied.result or b""
        if applied.deduplicated:
            reply.deduplicated = True
        return response.SerializeToString() + self._header()

    def read(self, request_id: int, query: Query | None, stale_ms: int = 0) -> bytes:
        """Return the answer to a query from the present state; without ``query`` its index."""
        if self._view.outvoted_at:  # The read has waited for its client's turn meanwhile.
            return self.error(request_id, self._view.outvoted_error())
        index = self._view.applied
        response = Response()
        response.id = request_id
        if query is None:
            response.read_index.index = index
            return response.SerializeToString() + self._header()
        reply = response.query
        try:
            try:
                reply.result = self._applier.named(query.machine).query(query.data)
            except CommandRefused as error:  # Its `__str__` is the machine's code, and may fail.
                return self.error(request_id, refused_query(error))
        except StoreError, InvariantViolation:
            raise  # The data is damaged: the node must stop.
        except Exception as error:
            # A bug in the state machine fails only this query.
            words = f"the state machine failed at this query: {name_and_text(error)}"
            if words != self._machine_failure:
                self._machine_failure = words
                self._log.error("the state machine failed at a query", exc_info=error)
            return self.error(request_id, AdminError(Code.INTERNAL, words))
        reply.index = index
        reply.birth_ms = self._applier.clock.birth_ms
        if stale_ms:
            reply.stale_ms = stale_ms
        return response.SerializeToString() + self._header()


def name_and_text(error: Exception) -> str:
    """Describe an exception, even one of the user's whose ``__str__`` fails."""
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:
        return type(error).__name__


def under_code(code: Code, error: AdminError) -> AdminError:
    """Return an error under another code, for a client that acts on that one."""
    return AdminError(
        code, error.message, hint=error.hint, outcome=error.outcome, details=error.details
    )


def refused_query(error: CommandRefused) -> AdminError:
    """Convert the refusal of a query to the client's error."""
    details = {"reason": error.reason} if error.reason else {}
    return AdminError(Code.REFUSED, str(error), details=details)


def refused_by_machine(applied: Applied) -> AdminError:
    """Convert a refused entry to the client's error."""
    text, reason = read_refusal(applied.result)
    details: dict[str, object] = {"index": applied.index, "term": applied.term}
    if reason:
        details["reason"] = reason
    return AdminError(Code.REFUSED, text, outcome=Outcome.NOT_APPLIED, details=details)
