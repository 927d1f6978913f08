"""The audit log: who changed something, read much, or was refused. It never has values.

`Service.serve` has it follow the requests of the client port's clients, so no front end logs a
write. A front end reports only a bulk read, because only it sees how large an answer has become.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import chain, takewhile
from typing import Final, TypeVar

from google.protobuf.message import Message

from raftd.consensus.context import EventLoop, Timer
from raftd.consensus.pending import Query
from raftd.service.access import USERS_MAX, Role, User
from raftd.service.handler import Caller
from raftd.state_machine.applier import Applied, ApplyOutcome
from raftd.state_machine.kv.commands import read_for_audit
from raftd.state_machine.kv.parsing import query_parser
from raftd.telemetry.logger import Log
from raftwire.admin import Request, Response
from raftwire.errors import AdminError, Code, Outcome
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.kv_pb2 import (
    KvDeny,
    KvLeaseGrant,
    KvLeaseRevoke,
    KvQuery,
    KvRange,
    KvResult,
    KvTxn,
    KvTxnV1,
    KvWatch,
)

M = TypeVar("M", bound=Message)

_REFUSALS_SECONDS: Final = 60.0
_WRITES_PER_SECOND: Final = 10
"""Writes of a remote client that are logged individually; further ones are only counted."""
_RENEWALS_SECONDS: Final = 60.0
"""A client renews its leases for as long as it lives, so one renewal in this time is logged."""
_CHECK_SECONDS: Final = 1.0
_TEXT_MAX: Final = 200
"""Characters of a key or a name that are logged."""
_NAMES_MAX: Final = 10

FOLLOWED: Final = frozenset({"propose", "log_read"})
"""The kinds of request that are logged with their result if a remote client makes them."""


@dataclass(slots=True)
class _Period:
    """The events of one kind and one user, until the time ``ends``."""

    user: User
    kind: str
    ends: float
    events: int = 1


class _Sampler:
    """Lets ``most`` events of each user and kind into the log in a period; counts the others."""

    def __init__(self, most: int, seconds: float) -> None:
        self._most, self._seconds = most, seconds
        self._periods: dict[tuple[int, str, str], _Period] = {}  # The oldest is the first.

    def left_out(self, user: User, kind: str, now: float) -> int | None:
        """Count an event; return how many before it were not logged, or None to skip this one."""
        key = user.uid, user.name, kind
        period = self._periods.get(key)
        if period is not None and now < period.ends:
            period.events += 1
            return None if period.events > self._most else 0
        self._periods.pop(key, None)
        self._periods[key] = _Period(user, kind, now + self._seconds)
        if len(self._periods) > USERS_MAX:
            del self._periods[next(iter(self._periods))]
        return 0 if period is None else max(0, period.events - self._most)

    def take_ended(self, now: float) -> Iterator[tuple[User, str, int]]:
        """Forget the periods that have ended; yield the number of events that each has left out."""
        for key in list(takewhile(lambda key: self._periods[key].ends <= now, self._periods)):
            period = self._periods.pop(key)
            if period.events > self._most:
                yield period.user, period.kind, period.events - self._most

    def __bool__(self) -> bool:
        return bool(self._periods)


class AuditLog:
    """Writes the audit log of one node.

    Refusals of one user and verb are logged once a minute, with their number, so that a user
    without rights cannot fill the log. The number of events that were left out is logged with the
    next one, or by itself if none follows.

    Args:
        default_machine: The state machine of requests that name none.
        cluster_version: Returns the version that decides how a command is read.
    """

    def __init__(
        self,
        log: Log,
        loop: EventLoop,
        default_machine: str,
        cluster_version: Callable[[], int] = lambda: 1,
    ) -> None:
        self._log = log
        self._loop = loop
        self._default_machine = default_machine
        self._cluster_version = cluster_version
        self._refused = _Sampler(1, _REFUSALS_SECONDS)
        self._written = _Sampler(_WRITES_PER_SECOND, 1.0)
        self._renewed = _Sampler(1, _RENEWALS_SECONDS)
        self._timer: Timer | None = None
        self.refusals = 0

    def close(self) -> None:
        """Log the numbers of all events that were left out."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._log_counts(math.inf)

    def _left_out(self, sampler: _Sampler, user: User, kind: str) -> int | None:
        left_out = sampler.left_out(user, kind, self._loop.time())
        if left_out is None and self._timer is None:
            self._check_later()
        return left_out

    def _check_later(self) -> None:
        self._timer = self._loop.call_at(self._loop.time() + _CHECK_SECONDS, self._check)

    def _check(self) -> None:
        self._timer = None
        self._log_counts(self._loop.time())
        if self._refused or self._written or self._renewed:
            self._check_later()

    def _log_counts(self, now: float) -> None:
        for user, verb, count in self._refused.take_ended(now):
            self._write_refusal(user, verb, count)
        ended = chain(self._written.take_ended(now), self._renewed.take_ended(now))
        for user, recorded, count in ended:
            facts = _identity_of(user, 0) | _recorded_as(recorded)
            self._log.info("client requests left out", left_out=count, **facts)

    def done(self, user: User, verb: str, result: str, via: int = 0) -> None:
        """Log an administrative request that was carried out, or ended with this code."""
        self._log.info("admin request", verb=verb, result=result, **_identity_of(user, via))

    def proposed(self, user: User, request: Request, recorded: str, via: int = 0) -> None:
        """Log a local user's proposal that its state machine wants logged as ``recorded``."""
        data, version = request.propose.data, self._cluster_version()
        subject = _described(data, version)[1] if self._is_for_kv(request) else {}
        facts = subject | _identity_of(user, via)
        self._log.info("admin request", verb=recorded, result="proposed", **facts)

    def _is_for_kv(self, request: Request) -> bool:
        return (request.state_machine or self._default_machine) == "kv"

    def renewal(self, user: User, request: Request) -> None:
        """Log a remote client's renewal of leases."""
        if (left_out := self._left_out(self._renewed, user, "renew")) is not None:
            leases = request.leases.ids[:_NAMES_MAX]
            self._write(user, left_out, {"result": "started", "verb": "renew", "leases": leases})

    def watch_request(self, user: User, request: Request) -> None:
        """Log the start of a remote client's watch of any state machine."""
        if self._is_for_kv(request):
            self.watch(user, _parsed(KvWatch, request.watch.data))
        else:
            self._watch_began(user, state_machine=request.state_machine or self._default_machine)

    def watch(self, user: User, wanted: KvWatch) -> None:
        """Log the start of a watch of ``kv``."""
        self._watch_began(user, **_subject_of(wanted))

    def _watch_began(self, user: User, **facts: object) -> None:
        if (left_out := self._left_out(self._written, user, "watch")) is not None:
            self._write(user, left_out, {"result": "started", "verb": "watch", **facts})

    def refused(self, user: User, verb: str, via: int = 0) -> None:
        """Log that a user lacks the right for a request."""
        self.refusals += 1
        if (left_out := self._left_out(self._refused, user, verb)) is not None:
            self._write_refusal(user, verb, left_out + 1, via)

    def _write_refusal(self, user: User, verb: str, times: int, via: int = 0) -> None:
        self._log.warning("admin client refused", verb=verb, times=times, **_identity_of(user, via))

    def follow(self, caller: Caller, request: Request, recorded: str) -> Caller:
        """Return the caller through which to answer a request, so that its result is logged.

        Args:
            recorded: The name from `StateMachine.recorded`. Each name has its own share of the
                log, so that a burst of puts does not hide a range delete.
        """
        left_out = self._left_out(self._written, caller.user, recorded)
        if left_out is None:
            return caller
        report = partial(self._answered, caller.user, left_out, request, recorded)
        return _FollowedCaller(caller, report)

    def bulk_range(self, user: User, wanted: Message, **facts: object) -> None:
        """Log a read of many keys."""
        self._bulk_read(user, verb="range", **facts, **_subject_of(wanted))

    def bulk_lease(self, user: User, lease: int) -> None:
        """Log a read of the many keys of a lease."""
        self._bulk_read(user, verb="query", state_machine="kv", lease=lease)

    def bulk_query(self, user: User, query: Query) -> None:
        """Log a query with a large answer, unless it has asked ``kv`` for one key."""
        machine = query.machine or self._default_machine
        if machine != "kv":
            self._bulk_read(user, verb="query", state_machine=machine)
        elif (parsed := _parsed(KvQuery, query.data)).HasField("range"):
            self.bulk_range(user, parsed.range)
        elif not parsed.HasField("get"):  # The claims of a lock, or the keys of leases.
            self._bulk_read(user, verb="query", state_machine=machine)

    def bulk_result(self, user: User, result: bytes) -> None:
        """Log the keys that the ranges in a large result of a transaction have returned."""
        parsed = _parsed(KvResult, result)
        if keys := list(_ends_of_ranges(parsed)):
            wanted = KvRange(key=min(keys), range_end=max(keys) + b"\0")
            self.bulk_range(user, wanted, revision=parsed.revision)

    def _bulk_read(self, user: User, **facts: object) -> None:
        # A share of its own: a burst of writes must not hide it.
        if (left_out := self._left_out(self._written, user, "range")) is not None:
            self._write(user, left_out, {"result": "ok", **facts})

    def _answered(
        self,
        user: User,
        left_out: int,
        request: Request,
        recorded: str,
        code: str,
        index: int,
        result: bytes,
    ) -> None:
        facts: dict[str, object] = {"verb": request.WhichOneof("body")}
        machine = request.state_machine or self._default_machine
        if request.HasField("propose") and machine == "kv" and not request.propose.noop:
            verb, subject = _described(request.propose.data, self._cluster_version())
            if verb:
                facts = {"verb": verb, "revision": _parsed(KvResult, result).revision, **subject}
        elif request.HasField("propose"):
            facts |= {"state_machine": machine, "entry": index}
        self._write(user, left_out, {"result": code or "ok", **facts, **_recorded_as(recorded)})

    def _write(self, user: User, left_out: int, facts: dict[str, object]) -> None:
        more = {"left_out": left_out} if left_out else {}
        self._log.info("client request", **_identity_of(user, 0), **more, **facts)


class _FollowedCaller(Caller):
    """Stands for a caller during one request, and reports the first answer.

    Args:
        report: Called with the error's code, or with the index and the result of a proposal.
    """

    def __init__(self, caller: Caller, report: Callable[[str, int, bytes], None]) -> None:
        super().__init__(caller.answers, caller.user, caller.account)
        self.tasks = caller.tasks
        self._caller = caller
        self._report: Callable[[str, int, bytes], None] | None = report

    def _answered(self, code: str, index: int = 0, result: bytes = b"") -> None:
        report, self._report = self._report, None
        if report is not None:
            report(code, index, result)

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        if self._report is not None:
            response = Response.FromString(encoded)
            reply = response.propose
            code = "proposed" if reply.outcome == Outcome.SUBMITTED.number else response.error.code
            self._answered(code, reply.index, reply.result)
        self._caller.send_encoded(request_id, encoded, more=more)

    def proposal_applied(self, request_id: int, applied: Applied) -> None:
        if applied.outcome == ApplyOutcome.APPLIED:
            self._answered("", applied.index, applied.result or b"")
        else:
            self._answered(str(Code.REFUSED))
        self._caller.proposal_applied(request_id, applied)

    def request_failed(self, request_id: int, error: AdminError) -> None:
        self._answered(str(error.code))
        self._caller.request_failed(request_id, error)

    def request_cancelled(self) -> None:
        self._answered(str(Code.CONNECTION_LOST_UNKNOWN))
        self._caller.request_cancelled()

    async def drain(self) -> None:
        await self._caller.drain()


def _recorded_as(name: str) -> dict[str, object]:
    return {"recorded": name} if name else {}


def _described(data: bytes, cluster_version: int) -> tuple[str, dict[str, object]]:
    """Return the verb and the subject of a command of ``kv``, in the encoding of any release."""
    command, form, kind = read_for_audit(data, cluster_version) or (None, "", "")
    if not kind:
        return "", {}
    return (form or kind).removeprefix("old_"), _subject_of(getattr(command, kind))


def _ends_of_ranges(result: KvResult) -> Iterator[bytes]:
    """Yield the first and the last key of each range of a transaction."""
    for part in result.parts:
        if pairs := part.range.kvs:
            yield from (pairs[0].key, pairs[-1].key)
        yield from _ends_of_ranges(part)


def _subject_of(operation: Message) -> dict[str, object]:
    """Return the keys, the lease or the clients that an operation of ``kv`` is about."""
    if isinstance(operation, KvLeaseGrant | KvLeaseRevoke):
        return {"lease": operation.id}
    if isinstance(operation, KvDeny):
        names = [name[:_TEXT_MAX] for name in operation.names[:_NAMES_MAX]]
        return {"names": names, "allow": operation.allow}
    if isinstance(operation, KvTxn | KvTxnV1):
        if operation.compare:  # A lock or a compare-and-swap is about this key.
            return _subject_of(operation.compare[0])
        steps = operation.success or operation.failure
        kind = steps[0].WhichOneof("command") if steps else None
        return _subject_of(getattr(steps[0], kind)) if kind else {}
    found: dict[str, object] = {
        name: key[: 4 * _TEXT_MAX].decode("utf-8", "backslashreplace")[:_TEXT_MAX]
        for name in ("key", "range_end")
        if (key := getattr(operation, name, b""))
    }
    return found | ({"prefix": True} if getattr(operation, "prefix", False) else {})


def _identity_of(user: User, via: int) -> dict[str, object]:
    identity: dict[str, object] = {"uid": user.uid, "pid": user.pid}
    if user.name:
        identity = {"client": user.name, "role": str(user.role), "serial": user.serial}
        # The role rw is an administrator here, and a writer in a certificate.
        identity["rights"] = Role(user.role).name.lower()
    return {**identity, **({"via": via} if via else {})}


def _parsed(kind: type[M], data: bytes) -> M:
    try:
        return kind.FromString(data) if kind is KvResult else query_parser(kind)(data)
    except PARSE_ERRORS:
        return kind()
