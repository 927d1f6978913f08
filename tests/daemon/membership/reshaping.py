"""Membership changes of real clusters, and the state that each node reports."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterable
from typing import Any

from raftwire import AdminError, Client, admin
from raftwire.admin import MemberKind
from raftwire.proto.admin_pb2 import (
    Configuration,
    LogEntry,
    MemberChangeReply,
    MemberStatusReply,
)
from tests.harness.ctl import Ran, run_ctl
from tests.harness.processes import Cluster, environment, wait_for

SECONDS = 30.0
"""Timeout of a change; reached only when there is a fault."""


def ctl(cluster: Cluster, node_id: int, *arguments: str) -> Ran:
    """Run raftctl against a node."""
    return run_ctl("-s", str(cluster[node_id].socket), "--yes", *arguments)


def change(client: Client, kind: MemberKind, **what: Any) -> MemberChangeReply:
    """Carry out a change of membership."""
    return client.call(admin.member_change(kind, **what), SECONDS)


def member_status(cluster: Cluster, node_id: int, no_forward: bool = True) -> MemberStatusReply:
    """Return the state of a change as a node itself knows it."""
    with Client(str(cluster[node_id].socket), timeout=5.0, no_forward=no_forward) as client:
        client.waits_for_restarts = False
        return client.member_status()


def phase(cluster: Cluster, node_id: int) -> str:
    """Return the phase that a node reports; empty if it does not answer."""
    try:
        return member_status(cluster, node_id).phase
    except AdminError:
        return ""


def phases(cluster: Cluster, *ids: int) -> set[str]:
    """Return the phases that nodes report."""
    return {phase(cluster, node_id) for node_id in ids}


def lead(cluster: Cluster, node_id: int) -> None:
    """Transfer leadership to a node, and wait until every node knows it."""
    while cluster.settle() != node_id:
        with cluster.client(*(node.id for node in cluster.running()), timeout=SECONDS) as client:
            client.transfer_leader(node_id)


def join(cluster: Cluster, *ids: int, contacts: Iterable[int] = (1, 2, 3)) -> None:
    """Start new nodes, and wait until the leader knows their addresses."""
    for node_id in ids:
        cluster.join(node_id, *contacts)

    def known() -> bool:
        return set(ids) <= set(member_status(cluster, cluster.leader()).addrs)

    wait_for(f"nodes {ids} to be known", known)


def configuration(cluster: Cluster, node_id: int) -> Configuration | None:
    """Return the configuration that a node reports; None if it does not answer."""
    reply = cluster[node_id].status()
    return None if reply is None else reply.config


def same_configuration(cluster: Cluster, ids: Iterable[int], voters: Iterable[int] = ()) -> None:
    """Wait until these nodes report one configuration, not joint, with these voters if given."""
    wanted, expected = list(ids), sorted(voters)

    def agreed() -> bool:
        found = [configuration(cluster, node_id) for node_id in wanted]
        if any(one is None or one.joint for one in found):
            return False
        seen = {
            (one.index, tuple(one.voters), tuple(one.learners)) for one in found if one is not None
        }
        return len(seen) == 1 and (not expected or list(next(iter(seen))[1]) == expected)

    wait_for(f"nodes {wanted} to report one configuration", agreed)


def linked(cluster: Cluster, node_id: int) -> bool:
    """Return whether a node is connected to all other members."""
    status = cluster[node_id].status()
    return status is not None and all(peer.reachable for peer in status.peers)


def connected(cluster: Cluster, node_id: int, peer_id: int) -> bool:
    """Return whether a node is connected to a peer at its newest address."""
    status = cluster[node_id].status()
    peer = next((p for p in status.peers if p.id == peer_id), None) if status else None
    lines = cluster[node_id].last_lines(10_000).splitlines()
    dialed = [json.loads(line) for line in lines if "peer connected" in line]
    last = [line["addr"] for line in dialed if line["peer"] == peer_id][-1]
    return peer is not None and peer.reachable and last == peer.addr and "localhost" in last


def start_ctl(cluster: Cluster, node_id: int, *arguments: str) -> subprocess.Popen[str]:
    """Start raftctl against a node without waiting for it."""
    return subprocess.Popen(
        [sys.executable, "-m", "raftctl", "-s", str(cluster[node_id].socket), "--yes", *arguments],
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def history(cluster: Cluster, node_id: int) -> list[LogEntry]:
    """Return all proposals that a node has applied, compacted entries included."""
    with cluster[node_id].client(SECONDS) as client:
        return list(client.log_read(1, types=["normal"]))


def role(cluster: Cluster, node_id: int) -> str:
    """Return a node's role; empty if it does not answer."""
    reply = cluster[node_id].status()
    return "" if reply is None else reply.role
