"""A leader is outvoted while a recorded change waits."""

import pytest

from tests.daemon.membership.reshaping import SECONDS, change, phase
from tests.daemon.soundness.incident import Incident
from tests.harness import faulty
from tests.harness.processes import wait_for

pytestmark = pytest.mark.long

TAKES_NO_STEP = """
from raftd.membership.planned import PlannedChange

PlannedChange._advance = lambda self: None
"""

LEADS_UNTIL_AN_ABORT = """
from raft.eraftpb import MsgTimeoutNow
from raftd.membership.abort import Abort
from raftd.transport.links import Link

def send(self, messages, send=Link.send):
    kept = [one for one in messages if one.msg_type != MsgTimeoutNow]
    return not kept or send(self, kept)

def as_leader(*args, as_leader=Abort.as_leader, send=Link.send):
    Link.send = send
    return as_leader(*args)

Link.send, Abort.as_leader = send, as_leader
"""


def test_its_successor_gets_the_abort():
    with Incident() as cluster:
        for node in cluster.nodes.values():
            node.customize(TAKES_NO_STEP + (LEADS_UNTIL_AN_ABORT if node.id == 3 else ""))
        cluster.start()
        cluster.lead(3)
        with cluster[3].client(SECONDS) as client:
            change(client, "demote", member=2, no_wait=True)
            cluster.spoil(3)
            faulty.wait_until_outvoted(cluster[3])
            assert change(client, "abort").after.voters == [1, 2, 3]
        wait_for("the end of the plan", lambda: phase(cluster, 1) == "stable")
