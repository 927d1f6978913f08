"""An outvoted leader finds a successor, even if its first choice cannot take over."""

import pytest

from tests.daemon.soundness.incident import Incident
from tests.harness import faulty
from tests.harness.processes import wait_for

pytestmark = pytest.mark.long

NEVER_REACHES_NODE_1 = """
from raft.eraftpb import MsgTimeoutNow
from raftd.transport.links import Link

def send(self, messages, send=Link.send):
    kept = [one for one in messages if (one.to, one.msg_type) != (1, MsgTimeoutNow)]
    return not kept or send(self, kept)

Link.send = send
"""


def test_it_tries_another_voter_after_a_failed_handover():
    """Like a voter whose disk hangs, node 1 is connected and has the whole log, but never leads."""
    with Incident() as cluster:
        cluster[3].customize(NEVER_REACHES_NODE_1)
        cluster.start()
        cluster.lead(3)
        cluster.spoil(3)
        faulty.wait_until_outvoted(cluster[3])
        wait_for("a successor", lambda: cluster.leader() != 3)
        cluster.put("later", on=2)
