"""The admin protocol: builds requests and reads responses, for clients and the daemon. Sans-I/O.

Each function that is named after a request returns a ``Call``: the request, and how to read its
response. These functions are also the methods of ``Client`` and ``AsyncClient``, which send the
call and return its result. The daemon uses ``parse_request``, ``error_response`` and the messages.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import cache
from os import urandom
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    NamedTuple,
    TypedDict,
    TypeVar,
    Unpack,
)

from raftwire._admin_codec import (
    error_from_message as error_from_message,
    error_from_response as error_from_response,
    error_response as error_response,
    error_to_message as error_to_message,
    parse_request as parse_request,
    parse_response as parse_response,
    read_id as read_id,
)
from raftwire._calls import (
    Aggregate as Aggregate,
    Call as Call,
    Pause as Pause,
    Poll as Poll,
    R as R,
    Steps as Steps,
    Stream as Stream,
)
from raftwire._old_names import module_getattr
from raftwire.envelope import check_key, one_key
from raftwire.errors import AdminError, LocalError
from raftwire.limits import NUMBER_MAX
from raftwire.proto import admin_pb2 as pb

#: Versions of the admin protocol this code speaks, both ends included.
PROTOCOL_MIN: Final = 1
PROTOCOL_MAX: Final = 4
#: From this version on, a client knows the code OUTVOTED.
OUTVOTED_PROTOCOL: Final = 4

Request = pb.Request
Response = pb.Response
Configuration = pb.Configuration
LogEntry = pb.LogEntry
SnapshotInfo = pb.SnapshotInfo

Consistency = Literal["linearizable", "lease", "stale"]
Wait = Literal["applied", "committed", "none"]
WaitFor = Literal["leader", "healthy", "ready", "stable-config", "applied", "member"]
MemberKind = Literal[
    "begin",
    "finalize",
    "abort",
    "change",
    "add",
    "add_learner",
    "add_voter",
    "promote",
    "demote",
    "remove",
    "replace",
    "set_addr",
]

T = TypeVar("T")


class Proposed(NamedTuple):
    """The result of one proposal of ``propose_many``: either a reply or an error."""

    #: Its position among the inputs, from 0.
    position: int
    #: Its idempotency key; may be empty.
    key: str
    #: As ``propose`` returns it; None if it has failed.
    reply: pb.ProposeReply | None
    #: Why it has failed, or None.
    error: AdminError | None
    #: Seconds from the first attempt to the response.
    took_s: float


class MemberOptions(TypedDict, total=False):
    """The options that every membership change takes."""

    #: The next leader if the leader leaves; 0: the new voter with the longest log.
    successor: int
    #: Refuse unless the current configuration was made by the entry at this index.
    expect_config: int
    #: Check and describe the change without making it.
    dry_run: bool
    #: Skip the checks that keep the cluster able to commit.
    force: bool
    #: The same as ``force``.
    unsafe: bool
    #: Wait for a lagging learner: `add` until it is a voter, `promote` instead of being refused.
    wait: bool
    #: Return as soon as the change is recorded. The cluster completes it in any case.
    no_wait: bool
    #: Seconds for all attempts together.
    timeout: float | None


# ---- requests ------------------------------------------------------------------------------------


def new_key() -> str:
    """Return a new idempotency key: 128 random bits in hexadecimal."""
    return urandom(16).hex()


@cache
def _enum_value(enum: Any, name: str) -> Any:
    """Return the number of a value; protobuf's pure Python back end takes no name in a field."""
    return enum.Value(name.upper())


def _read(_reply: type[T], timeout: float | None, **body: Any) -> Call[T]:
    """Return a call that changes nothing; ``body`` is the request's only field."""
    return Call(Request(**body), next(iter(body)), repeatable=True, timeout=timeout)


def _write(_reply: type[T], timeout: float | None, **body: Any) -> Call[T]:
    """Return a call that changes something and must not be repeated."""
    return Call(Request(**body), next(iter(body)), writes=True, timeout=timeout)


def hello(client: str = "", *, timeout: float | None = None) -> Call[pb.HelloReply]:
    """Return the node's version and protocol range, and this client's rights."""
    body = pb.HelloRequest(protocol_min=PROTOCOL_MIN, protocol_max=PROTOCOL_MAX, client=client)
    return _read(pb.HelloReply, timeout, hello=body)


def cancel(request_id: int) -> Request:
    """Return the request that cancels another request on the same connection."""
    return Request(cancel=pb.CancelRequest(id=request_id))


def propose(
    data: bytes,
    key: str | None = None,
    wait: Wait = "applied",
    expect_index: int = 0,
    *,
    noop: bool = False,
    state_machine: str = "",
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[pb.ProposeReply]:
    """Propose a command; return its index and term and the state machine's result.

    Args:
        data: The command, in the state machine's encoding.
        idempotency_key: With one, the proposal is retried, through any endpoint, until it is
            answered or the timeout passes, and is still applied only once.
        key: Another name of ``idempotency_key``.
        wait: Return when it is "applied" or "committed"; with "none", when a node has accepted it.
        expect_index: Refuse unless the entry would get this index; 0: no check.
        noop: Replicate the data without applying it, for measurements.
        state_machine: The state machine that gets the command; empty: the cluster's default.

    Raises:
        AdminError: The proposal failed. ``outcome`` says whether it may have been applied.
        LocalError: The idempotency key is too long or not valid text.
    """
    if idempotency_key is not None:
        key = one_key(key, idempotency_key)
    request = propose_request(data, key, state_machine)
    if expect_index or noop or wait != "applied":
        body = request.propose
        body.expect_index, body.noop = expect_index, noop
        body.wait = _enum_value(pb.ProposeRequest.Wait, "WAIT_" + wait)
    return Call(request, "propose", True, bool(key), timeout)


def propose_request(data: bytes, key: str | None, state_machine: str) -> Request:
    """Return the request of ``propose``."""
    # Setting fields takes half as long as constructors with keywords.
    request = Request()
    request.propose.data = data
    if key:
        check_key(key)
        request.propose.key = key
    if state_machine:
        request.state_machine = state_machine
    return request


def query(
    data: bytes,
    consistency: Consistency = "linearizable",
    max_stale_ms: int = 0,
    *,
    state_machine: str = "",
    timeout: float | None = None,
) -> Call[pb.QueryReply]:
    """Query a state machine.

    Args:
        data: The query, in the state machine's encoding.
        consistency: "linearizable" or "stale". "lease" is the same as "linearizable": the setting
            ``--read-mode`` decides whether the leader uses a read lease.
        max_stale_ms: With "stale": if the node's state may be older than this, the node confirms it
            with the leader first, and fails with STALE if there is none. 0: any age.
        state_machine: The state machine to query; empty: the cluster's default.
    """
    request = query_request(data, consistency, max_stale_ms, state_machine)
    return Call(request, "query", False, True, timeout)


def query_request(
    data: bytes, consistency: Consistency, max_stale_ms: int, state_machine: str
) -> Request:
    """Return the request of ``query``."""
    request = Request()
    body = request.query
    body.data = data
    if consistency != "linearizable":
        body.consistency = _enum_value(pb.QueryRequest.Consistency, consistency)
        body.max_stale_ms = max_stale_ms
    if state_machine:
        request.state_machine = state_machine
    return request


def read_index(*, timeout: float | None = None) -> Call[pb.ReadIndexReply]:
    """Return a log index that covers every write acknowledged so far."""
    return _read(pb.ReadIndexReply, timeout, read_index=pb.ReadIndexRequest())


def outcome(key: str, *, timeout: float | None = None) -> Call[pb.OutcomeReply]:
    """Return the state of the proposal with this idempotency key.

    The reply's ``state`` is "applied", "refused" (by the state machine), "not_seen" (it may still
    be in flight) or "expired". "not_seen" says nothing of entries up to ``forgotten_index``.

    Raises:
        LocalError: The idempotency key is too long or not valid text.
    """
    check_key(key)
    return _read(pb.OutcomeReply, timeout, outcome=pb.OutcomeRequest(key=key))


def log_read(
    from_index: int = 0,
    to_index: int = 0,
    *,
    limit: int = 0,
    last: int = 0,
    follow: bool = False,
    types: Collection[str] = (),
    uncommitted: bool = False,
    applied: bool = False,
    timeout: float | None = None,
) -> Call[pb.LogReadReply]:
    """Yield the log entries of ``[from_index, to_index)``.

    If the connection ends, reading resumes after the last entry, through any endpoint. With
    ``uncommitted`` it does not, because those entries may be replaced.

    Args:
        from_index: The first index; 0: the oldest entry that is kept.
        to_index: The index after the last; 0: no limit.
        limit: The maximum number of entries; 0: no limit.
        last: Yield only this number of entries from the end; 0: all.
        follow: Continue with new entries as they are committed.
        types: Any of "normal", "noop", "control", "conf"; empty: all.
        uncommitted: Include entries that are not committed yet.
        applied: Yield only entries that are applied.
        timeout: Seconds to wait for each page; None: the client's timeout, or no limit with
            ``follow``.

    Raises:
        AdminError: COMPACTED: the entries are no longer kept. ``details["first_index"]`` is the
            oldest one that is. STALE: a read without ``follow`` was resumed at a node that lacks
            some of its entries. ``details["next"]`` is the index at which to continue.
    """
    body = pb.LogReadRequest(
        from_index=from_index,
        to_index=to_index,
        limit=limit,
        last=last,
        follow=follow,
        types=types,
        uncommitted=uncommitted,
        applied=applied,
    )
    return _read(pb.LogReadReply, timeout, log_read=body)


def log_stat(*, timeout: float | None = None) -> Call[pb.LogStatReply]:
    """Return the bounds and size of the node's log."""
    return _read(pb.LogStatReply, timeout, log_stat=pb.LogStatRequest())


def watch(
    data: bytes, *, state_machine: str = "", timeout: float | None = None
) -> Call[pb.WatchReply]:
    """Yield a state machine's changes, until the connection ends.

    Args:
        data: The watch request, in the state machine's encoding.
        state_machine: The state machine to watch; empty: the cluster's default.
    """
    call = _read(pb.WatchReply, timeout, watch=pb.WatchRequest(data=data))
    return call.for_machine(state_machine)


def leases(
    ids: Iterable[int], *, renew: bool = False, timeout: float | None = None
) -> Call[pb.LeasesReply]:
    """Return the time that leases have left; with ``renew``, reset them to their full TTL."""
    return _read(pb.LeasesReply, timeout, leases=pb.LeasesRequest(ids=ids, renew=renew))


def status(*, cluster: bool = False, timeout: float | None = None) -> Call[pb.StatusReply]:
    """Return the node's status; with ``cluster`` also that of every member, under ``members``."""
    return _read(pb.StatusReply, timeout, status=pb.StatusRequest(cluster=cluster))


def progress(*, timeout: float | None = None) -> Call[pb.ProgressReply]:
    """Return the replication progress of every member, as the leader sees it."""
    return _read(pb.ProgressReply, timeout, progress=pb.ProgressRequest())


def health(max_lag: int = 0, *, timeout: float | None = None) -> Call[pb.HealthReply]:
    """Return the health of the cluster, as this node sees it.

    Args:
        max_lag: Report degraded if more committed entries wait to be applied here; 0: no limit.
    """
    return _read(pb.HealthReply, timeout, health=pb.HealthRequest(max_lag=max_lag))


def wait_for(
    what: WaitFor, *, index: int = 0, member: int = 0, role: str = "", timeout: float | None = None
) -> Call[pb.WaitReply]:
    """Return as soon as a condition holds.

    Args:
        what: The condition: "leader", "healthy", "ready", "stable-config", "applied" or "member".
        index: With "applied": the index that the node must have applied.
        member, role: With "member": a node id, and the role that it must have: "voter", "learner"
            or "absent".

    Raises:
        AdminError: TIMEOUT: the condition did not hold in time.
    """
    condition = "INDEX_APPLIED" if what == "applied" else what.upper().replace("-", "_")
    body = pb.WaitRequest(what=condition, index=index, id=member, role=role)
    return _read(pb.WaitReply, timeout, wait=body)


def events(
    *, since: int = 0, follow: bool = False, timeout: float | None = None
) -> Call[pb.EventsReply]:
    """Yield the node's events after number ``since``; with ``follow`` also new ones."""
    return _read(pb.EventsReply, timeout, events=pb.EventsRequest(since=since, follow=follow))


def metrics(*, timeout: float | None = None) -> Call[pb.MetricsReply]:
    """Return the metrics in Prometheus' text format, as ``text``."""
    return _read(pb.MetricsReply, timeout, metrics=pb.MetricsRequest())


def verify(*, timeout: float | None = None) -> Call[pb.VerifyReply]:
    """Compare the members' hashes at one index; ``ok`` is false if one differs or is missing."""
    return _read(pb.VerifyReply, timeout, verify=pb.VerifyRequest())


def member_list(*, timeout: float | None = None) -> Call[pb.MemberListReply]:
    """Return the members of the cluster."""
    return _read(pb.MemberListReply, timeout, member_list=pb.MemberListRequest())


def member_status(*, timeout: float | None = None) -> Call[pb.MemberStatusReply]:
    """Return the progress of a membership change, and the members that it waits for."""
    return _read(pb.MemberStatusReply, timeout, member_status=pb.MemberStatusRequest())


def member_change(
    kind: MemberKind,
    *,
    voters: Collection[int] = (),
    learners: Collection[int] | None = None,
    addrs: Mapping[int, str] | None = None,
    member: int = 0,
    new_member: int = 0,
    addr: str = "",
    auto_finalize: bool = False,
    campaign: bool = False,
    **options: Unpack[MemberOptions],
) -> Call[pb.MemberChangeReply]:
    """Change the membership in the way that ``kind`` names.

    The cluster checks the change, records it and completes it, even if the leader fails or this
    client gives up. New voters catch up as learners first.

    Raises:
        LocalError: A node id is out of range.
    """
    one = (member, new_member, options.get("successor", 0))
    for node_id in (*voters, *(learners or ()), *(addrs or ()), *filter(None, one)):
        if not 0 < node_id <= NUMBER_MAX:
            raise LocalError(f"a node id is 1 to 2^53-1, not {node_id}")
    more: Any = options
    timeout = more.pop("timeout", None)
    if more.pop("force", False):
        more["unsafe"] = True
    body = pb.MemberChangeRequest(
        kind=kind.upper(),
        voters=voters,
        learners=learners,
        no_learners=learners is not None and not learners,
        addrs=addrs,
        id=member,
        new_id=new_member,
        addr=addr,
        auto_finalize=auto_finalize,
        campaign=campaign,
        **more,
    )
    make = _read if body.dry_run else _write
    return make(pb.MemberChangeReply, timeout, member_change=body)


def campaign(*, timeout: float | None = None) -> Call[pb.CampaignReply]:
    """Have this node stand for election; it fails with CAMPAIGN_LOST unless elected in time."""
    return _write(pb.CampaignReply, timeout, campaign=pb.CampaignRequest())


def transfer_leader(
    member: int = 0, *, timeout: float | None = None
) -> Call[pb.TransferLeaderReply]:
    """Transfer leadership to a member, and wait until it leads.

    Args:
        member: The next leader; 0: the active voter with the longest log.
    """
    body = pb.TransferLeaderRequest(id=member)
    return _write(pb.TransferLeaderReply, timeout, transfer_leader=body)


def snapshot_create(*, timeout: float | None = None) -> Call[pb.SnapshotCreateReply]:
    """Make a snapshot now."""
    return _write(pb.SnapshotCreateReply, timeout, snapshot_create=pb.SnapshotCreateRequest())


def snapshot_list(*, timeout: float | None = None) -> Call[pb.SnapshotListReply]:
    """Return the snapshots that the node keeps."""
    return _read(pb.SnapshotListReply, timeout, snapshot_list=pb.SnapshotListRequest())


def snapshot_save(
    *, allow_stale: bool = False, force: bool = False, timeout: float | None = None
) -> Call[pb.SnapshotSaveReply]:
    """Stream a new snapshot; see ``Client.snapshot_save``."""
    body = pb.SnapshotSaveRequest(allow_stale=allow_stale, force=force)
    return _read(pb.SnapshotSaveReply, timeout, snapshot_save=body)


def repair(*, dry_run: bool = False, timeout: float | None = 3600.0) -> Call[pb.RepairReply]:
    """Save the state of an outvoted node as a backup, and replace it by the majority's.

    Returns when the node serves again. The repair goes on if the caller leaves, and can be
    repeated. On a sound node it does nothing, and the reply has ``unchanged``. It concerns the
    node that answers, so give the client that node's endpoint alone.

    Args:
        dry_run: Only say what would be done.

    Raises:
        AdminError: PRECONDITION or NO_QUORUM: no state has a majority. OUTVOTED: the node went
            wrong again at once.
    """
    # A repetition could reach another member, whose answer would say that all is well.
    make = _read if dry_run else _write
    return make(pb.RepairReply, timeout, repair=pb.RepairRequest(dry_run=dry_run))


def compact(
    to_index: int = 0, *, keep: int = 0, force: bool = False, timeout: float | None = None
) -> Call[pb.CompactReply]:
    """Delete the oldest entries of the node's log.

    Args:
        to_index: The last entry to delete.
        keep: Instead of ``to_index``: the number of applied entries to keep.
        force: Also delete entries that a member still needs; that member then gets a snapshot.
    """
    body = pb.CompactRequest(to_index=to_index, keep=keep, force=force)
    return _write(pb.CompactReply, timeout, compact=body)


def loglevel(
    level: str = "", for_ms: int = 0, *, timeout: float | None = None
) -> Call[pb.LogLevelReply]:
    """Return the daemon's log level, or set it.

    Args:
        level: The new level; empty: leave it as it is.
        for_ms: Milliseconds after which the old level returns; 0: never.
    """
    make = _write if level else _read
    return make(pb.LogLevelReply, timeout, loglevel=pb.LogLevelRequest(level=level, for_ms=for_ms))


def config(*, timeout: float | None = None) -> Call[pb.ConfigReply]:
    """Return the current settings, and the source of each value."""
    return _read(pb.ConfigReply, timeout, config=pb.ConfigRequest())


def reload(*, timeout: float | None = None) -> Call[pb.ReloadReply]:
    """Have the daemon read its configuration file again."""
    return _write(pb.ReloadReply, timeout, reload=pb.ReloadRequest())


# ---- replies -------------------------------------------------------------------------------------


def member_role(config: pb.Configuration, node_id: int) -> str:
    """Return the role of a node in a configuration, or ``-`` if it is not a member.

    The roles are ``voter`` and ``learner``. A joint configuration also has ``incoming`` (a future
    voter), ``outgoing`` (a voter that leaves), ``demoting`` (a voter that becomes a learner) and
    ``leaving`` (a learner that leaves).
    """
    voter, old = node_id in config.voters, node_id in config.voters_outgoing
    if not config.joint or (voter and old):
        return "voter" if voter else "learner" if node_id in config.learners else "-"
    if voter:
        return "incoming"
    if old:
        return "demoting" if node_id in config.learners_next else "outgoing"
    if node_id in config.learners:
        return "learner"
    return "leaving" if node_id in config.learners_outgoing else "-"


if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = module_getattr(__name__)
