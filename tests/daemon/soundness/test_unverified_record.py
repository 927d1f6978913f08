"""A received snapshot stays unverified until it is proved to be the node's own, or is gone."""

import pytest

from raftd.snapshot.files import files_in
from tests.daemon.soundness.incident import Incident, logged, wait_for_ticks
from tests.daemon.soundness.test_received_files import (
    UNREADABLE,
    check_set_aside,
    go_on_with_the_right_state,
)
from tests.harness.processes import wait_for

pytestmark = pytest.mark.long

FOLDER_NOT_SYNCED = """
import errno, os
from raftd.snapshot import files

def sync_dir(path):
    raise OSError(errno.ENOSPC, "full", str(path))

if os.environ["FOLDER_NOT_SYNCED"]:
    files.sync_dir = sync_dir
"""


def test_a_file_whose_download_failed_after_the_rename_is_set_aside():
    with Incident(suspects=(1,)) as cluster:
        cluster.start_in_dispute(wrong=1, leader=1, absent=(3,))
        cluster.put("last")
        cluster.catch_up()
        cluster.compact(1)
        cluster[2].terminate()
        node = cluster[3]
        node.customize(FOLDER_NOT_SYNCED)
        node.variables["FOLDER_NOT_SYNCED"] = "yes"
        node.start()
        wait_for("the failure", lambda: logged(node, "snapshot not installed"))
        go_on_with_the_right_state(cluster)
        cluster.catch_up()
        node.terminate()
        node.variables["FOLDER_NOT_SYNCED"] = ""
        check_set_aside(cluster)


def crash_in_transfer(cluster, failpoint):
    """Let node 3 die with a sound snapshot; return the node and the file."""
    cluster.start()
    cluster.lead(1)
    node = cluster[3]
    node.terminate()
    cluster.go_on_without_the_log(1, 2)
    node.variables["RAFTD_FAIL"] = failpoint
    node.start()
    node.wait()
    del node.variables["RAFTD_FAIL"]
    (file,) = files_in(node.data_dir)
    return node, file


def restart_and_examine_files(cluster):
    cluster.restart(3)
    cluster.put("next")
    cluster.catch_up()
    wait_for_ticks(cluster[3], 2)


def test_an_installed_file_is_kept_after_a_crash_and_a_long_log():
    with Incident(suspects=()) as cluster:
        node, file = crash_in_transfer(cluster, "snapshot.installed")
        # As if one batch had passed the file by thousands of entries.
        node.customize("from raftd.state_machine import digests; digests.RECENT_ENTRIES = 1")
        for _ in range(600):  # Enough for a save, which trims the digests.
            cluster.put("key")
        restart_and_examine_files(cluster)
        assert file.exists()


def test_an_installed_file_is_kept_that_has_replaced_an_unreadable_one():
    with Incident(suspects=()) as cluster:
        node, file = crash_in_transfer(cluster, "snapshot.received")
        node.customize(UNREADABLE)
        for unreadable in ("yes", ""):
            node.variables["UNREADABLE"] = unreadable
            restart_and_examine_files(cluster)
        assert file.exists()
