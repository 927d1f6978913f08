"""A leader that cannot make or read snapshots says so, and lets another voter serve a member."""

import pytest

from tests.daemon.soundness.incident import Incident, logged, reasons, wait_for_ticks
from tests.daemon.soundness.test_unreadable_files import BAD_SECTORS
from tests.harness.processes import wait_for

pytestmark = pytest.mark.long

READS_NONE = BAD_SECTORS.replace("os.stat(path).st_mtime == 0", "True")


def block_snapshots(node):
    (folder := node.data_dir / "snapshots").rmdir()
    folder.touch()


def leave_behind(cluster, member):
    cluster.start()
    cluster.lead(1)
    cluster[member].kill()
    cluster.go_on_without_the_log(*(node.id for node in cluster.running()))


@pytest.mark.parametrize(("size", "unable"), [(3, [1]), (5, [1, 2, 3])])
def test_the_leadership_moves_to_a_voter_that_can_write_one(size, unable):
    with Incident(size, suspects=()) as cluster:
        leave_behind(cluster, size)
        for node_id in unable:
            block_snapshots(cluster[node_id])
        cluster[size].start()
        cluster.check_sound(k1="right")
        assert logged(cluster[size - 1], "snapshot made")


def test_the_leadership_moves_if_no_new_file_can_be_read():
    with Incident(suspects=()) as cluster:
        cluster[1].customize(READS_NONE)
        leave_behind(cluster, 3)
        cluster[3].start()
        cluster.check_sound(k1="right")
        assert logged(cluster[1], "snapshot unreadable")
        assert not logged(cluster[1], "snapshot damaged")


def test_if_no_voter_can_the_leadership_rests_and_health_names_the_leader():
    with Incident(suspects=()) as cluster:
        leave_behind(cluster, 3)
        unable = cluster[1], cluster[2]
        for node in unable:
            block_snapshots(node)
        cluster[3].start()
        wait_for("both to try", lambda: logged(cluster[2], "handing leadership over"))
        wait_for("the cause", lambda: "node 1 cannot provide a snapshot" in reasons(cluster[1]))
        wait_for_ticks(cluster[1], 50)
        assert [logged(node, "handing leadership over") for node in unable] == [1, 1]
        cluster.put("meanwhile")

        (folder := cluster[1].data_dir / "snapshots").unlink()
        folder.mkdir()
        cluster.check_sound(k1="right", meanwhile="right")
        assert "cannot provide" not in reasons(cluster[1])
