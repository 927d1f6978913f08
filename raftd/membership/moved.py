"""Notices replicated addresses that are out of date, and proposes the current ones."""

from collections.abc import Collection, Mapping
from typing import Final

from raftd.config.daemon_config import DaemonConfig
from raftd.consensus.loop import RaftLoop
from raftd.membership.addresses import AddressBook
from raftd.telemetry.logger import Log
from raftd.transport.links import Outbound
from raftwire.peer import ControlCommand
from raftwire.proto.peer_pb2 import SetAddr

_TIMEOUT_SECONDS: Final = 1.0
"""Short, because the caller checks again every second."""


def warn_if_peers_differ(config: DaemonConfig, replicated: Mapping[int, str], log: Log) -> None:
    """Warn where --peers differs from the replicated addresses, which are tried first."""
    if not replicated or config.origins["peers"] == "default":
        return
    for node_id in sorted({*config.peers, *replicated}):
        given, known = config.peers.get(node_id), replicated.get(node_id)
        if given != known:
            log.warning(
                "peers differ", peer=node_id, flag=given or "absent", group=known or "absent"
            )


def propose_new_addresses(
    node: RaftLoop, book: AddressBook, outbound: Outbound, lost_by_leader: Collection[int]
) -> None:
    """Propose the addresses of members that have moved.

    A member has moved if it answers at its self-reported address instead of the replicated one.
    The leader proposes this. Followers do so for the leader itself, and for ``lost_by_leader``, the
    members that the leader cannot reach.
    """
    for_followers = {node.raft.leader_id, *lost_by_leader}
    for peer_id, replicated in book.replicated.items():
        link = outbound.link(peer_id)
        if link is None or not (node.is_leader or peer_id in for_followers):
            continue
        found = link.found_elsewhere(replicated)
        if found and found == book.reported.get(peer_id):
            node.log.info("a member has moved", peer=peer_id, addr=found, former=replicated)
            command = ControlCommand(set_addr=SetAddr(id=peer_id, addr=found))
            node.proposals.submit(command, _TIMEOUT_SECONDS)
