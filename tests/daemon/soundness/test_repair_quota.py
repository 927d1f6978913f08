"""The files of a repair or a backup do not use up the quota."""

import os

from raftwire.limits import MIB
from tests.daemon.soundness.incident import Incident, logged
from tests.harness.ctl import raftctl

QUOTA = 16 * MIB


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
