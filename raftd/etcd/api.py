"""The methods of etcd's API, by their paths in gRPC and in JSON. Both protocols call the same."""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from google.protobuf.message import Message

from raftd.etcd import cluster, keys, leases, locks, watches
from raftd.etcd.call import EtcdCall
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.proto import etcd_pb2 as pb


class Receiver(Protocol):
    """Takes the requests of a stream."""

    def receive(self, request: Any) -> None:
        """Take the next request."""

    def requests_ended(self) -> None:
        """The client will send no more; it still reads."""


class Method(NamedTuple):
    """A method: either ``serve`` takes its one request, or ``open`` returns its `Receiver`.

    Attributes:
        json_paths: After the version, with spaces between them.
        endless: Its responses keep coming.
        blocks: Its one response may take any time.
        needs_data: A member that may not serve refuses it.
    """

    grpc_path: str
    json_paths: str
    request: type[Message]
    serve: Callable[[EtcdCall, Any], None] | None = None
    open: Callable[[EtcdCall], Receiver] | None = None
    endless: bool = False
    blocks: bool = False
    needs_data: bool = True


_KV: Final = "/etcdserverpb.KV/"
_LEASE: Final = "/etcdserverpb.Lease/"
_MAINTENANCE: Final = "/etcdserverpb.Maintenance/"
_AUTH: Final = "/etcdserverpb.Auth/"
_HEALTH: Final = "/grpc.health.v1.Health/"
_LOCK: Final = "/v3lockpb.Lock/"
_ELECTION: Final = "/v3electionpb.Election/"

METHODS: Final = (
    Method(_KV + "Range", "kv/range", pb.RangeRequest, keys.range_),
    Method(_KV + "Put", "kv/put", pb.PutRequest, keys.put),
    Method(_KV + "DeleteRange", "kv/deleterange", pb.DeleteRangeRequest, keys.delete_range),
    Method(_KV + "Txn", "kv/txn", pb.TxnRequest, keys.txn),
    Method(_KV + "Compact", "kv/compaction", pb.CompactionRequest, keys.compact),
    Method(
        "/etcdserverpb.Watch/Watch",
        "watch",
        pb.WatchRequest,
        open=watches.WatchStream,
        endless=True,
    ),
    Method(_LEASE + "LeaseGrant", "lease/grant", pb.LeaseGrantRequest, leases.grant),
    Method(
        _LEASE + "LeaseRevoke", "lease/revoke kv/lease/revoke", pb.LeaseRevokeRequest, leases.revoke
    ),
    Method(
        _LEASE + "LeaseKeepAlive",
        "lease/keepalive",
        pb.LeaseKeepAliveRequest,
        open=leases.KeepAlive,
    ),
    Method(
        _LEASE + "LeaseTimeToLive",
        "lease/timetolive kv/lease/timetolive",
        pb.LeaseTimeToLiveRequest,
        leases.time_to_live,
    ),
    Method(_LEASE + "LeaseLeases", "lease/leases kv/lease/leases", pb.Empty, leases.leases),
    Method(_LOCK + "Lock", "lock/lock", pb.LockRequest, locks.lock, blocks=True),
    Method(_LOCK + "Unlock", "lock/unlock", pb.UnlockRequest, locks.unlock),
    Method(
        _ELECTION + "Campaign", "election/campaign", pb.CampaignRequest, locks.campaign, blocks=True
    ),
    Method(_ELECTION + "Proclaim", "election/proclaim", pb.ProclaimRequest, locks.proclaim),
    Method(_ELECTION + "Leader", "election/leader", pb.LeaderRequest, locks.leader),
    Method(
        _ELECTION + "Observe", "election/observe", pb.LeaderRequest, locks.observe, endless=True
    ),
    Method(_ELECTION + "Resign", "election/resign", pb.ResignRequest, locks.resign),
    Method(
        "/etcdserverpb.Cluster/MemberList",
        "cluster/member/list",
        pb.MemberListRequest,
        cluster.members,
    ),
    Method(
        _MAINTENANCE + "Status", "maintenance/status", pb.Empty, cluster.status, needs_data=False
    ),
    Method(
        _MAINTENANCE + "Alarm",
        "maintenance/alarm",
        pb.AlarmRequest,
        cluster.alarms,
        needs_data=False,
    ),
    Method(
        _MAINTENANCE + "Defragment",
        "maintenance/defragment",
        pb.Empty,
        cluster.defragment,
        needs_data=False,
    ),
    Method(_AUTH + "Authenticate", "auth/authenticate", pb.Empty, cluster.authenticate),
    Method(_AUTH + "AuthStatus", "auth/status", pb.Empty, cluster.auth_status),
    Method(_HEALTH + "Check", "", pb.HealthCheckRequest, cluster.health),
    Method(_HEALTH + "Watch", "", pb.HealthCheckRequest, cluster.watch_health, endless=True),
)

_INSTEAD: Final[Mapping[str, str]] = {
    "memberadd": "raftctl member add",
    "memberremove": "raftctl member remove",
    "memberpromote": "raftctl member promote",
    "memberupdate": "raftctl member set-addr",
    "snapshot": "raftctl snapshot save",
    "hash": "raftctl verify",
    "moveleader": "raftctl transfer-leader",
    "leadership": "raftctl transfer-leader",
    "downgrade": "raftctl status",
    "auth": "raftctl tls issue-client",
}
"""The command that does the job of a method which is not served, by a part of its path."""


def unimplemented(path: str) -> EtcdError:
    """Return the error for any other path."""
    letters = path.lower().replace("/", "")
    command = next((command for part, command in _INSTEAD.items() if part in letters), "")
    advice = f"use `{command}`" if command else "see raftd-clients(7)"
    return EtcdError(Status.UNIMPLEMENTED, f"{path[:200]} is not supported; {advice}")
