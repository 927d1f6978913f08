"""A repair meets damaged files, broken connections and full disks."""

import pytest

from tests.daemon.soundness.incident import Incident, value_in
from tests.harness import faulty
from tests.harness.ctl import raftctl

pytestmark = pytest.mark.long


def start_outvoted(cluster):
    """Return node 3, which is outvoted and will ask node 2 for its state."""
    cluster.start()
    cluster.lead(1)
    cluster.outvote(3)
    return cluster[3]


def repair(node, expect=0):
    return raftctl("repair", "--yes", node=node, expect=expect)


def test_a_damaged_file_does_not_pass_for_the_saved_state(short_dir):
    with Incident() as cluster:
        node = start_outvoted(cluster)
        raftctl("snapshot", "save", "--force", short_dir / "backup", node=node)
        (file,) = (node.data_dir / "snapshots").iterdir()
        content = bytearray(file.read_bytes())
        content[-60] ^= 1
        file.write_bytes(content)
        assert value_in(repair(node)["backup"]) == faulty.WRONG
