"""A repair and the quota do not obstruct each other."""

import os

import pytest

from raftwire.limits import MIB
from tests.daemon.soundness.incident import Incident, logged
from tests.harness.ctl import raftctl

QUOTA = 16 * MIB

# The node itself does this every few seconds near its quota, so only a long transfer meets it.
FREE_SPACE_BEFORE_THE_SWITCH = """
from unittest import mock
from raftd.snapshot.repair import Repair

def switch_to(self, *arguments, switch=Repair.switch_to):
    with mock.patch.object(type(self._store.kv), "free_bytes", return_value={free}):
        self._node.owner.compaction.make_room()
    return switch(self, *arguments)

Repair.switch_to = switch_to
"""


@pytest.mark.long
def test_large_snapshots_and_saved_states_leave_the_cluster_writable():
    with Incident(3, "--quota", str(QUOTA)) as cluster:
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        raftctl("repair", "--yes", node=cluster[3])
        for node, folder in ((cluster[2], "snapshots"), (cluster[3], "saved")):
            # Writing so large a state would itself touch the quota, depending on compactions.
            (node.data_dir / folder / "ballast").write_bytes(os.urandom(QUOTA))
            cluster.restart(node.id)  # A start measures at once.
            assert 0 < node.status().storage.bytes < QUOTA
            assert not logged(node, "disk full")
        cluster.put("later")
        cluster.check_sound(balance="right", later="right")


@pytest.mark.sample(1)
@pytest.mark.parametrize(("free", "lost_transfers"), [(2**40, 0), (MIB, 1)])
def test_a_repair_keeps_its_log_unless_the_disk_is_full(free, lost_transfers):
    with Incident() as cluster:
        cluster[3].customize(FREE_SPACE_BEFORE_THE_SWITCH.format(free=free))
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        for source in (1, 2):
            raftctl("snapshot", "create", node=cluster[source])
        cluster.put("later")
        cluster.put("large", bytes(MIB))
        cluster.catch_up()
        raftctl("repair", "--yes", node=cluster[3])
        assert logged(cluster[3], "snapshot not installed") == lost_transfers
        cluster.check_sound(balance="right", later="right")
