"""A received snapshot that was not installed never passes for the node's own."""

import pytest

from raftd.snapshot.files import files_in
from tests.daemon.soundness.incident import Incident, logged
from tests.harness import faulty
from tests.harness.processes import DEADLINE, wait_for

pytestmark = pytest.mark.long

AT_RENAME = """
import errno, os, pathlib

def rename(path, target, rename=pathlib.Path.rename):
    if os.environ["AT_RENAME"] == "crash":
        os._exit(1)
    if os.environ["AT_RENAME"] == "refusal":
        raise OSError(errno.EPERM, "immutable", str(path))
    return rename(path, target)

pathlib.Path.rename = rename
"""

DOWNLOAD_WAITS = """
import pathlib, time
from raftd.snapshot.files import PartialDownload

def finish(self, finish=PartialDownload.finish):
    (flag := pathlib.Path("waits")).touch()
    while flag.exists():
        time.sleep(0.01)
    return finish(self)

PartialDownload.finish = finish
"""

UNREADABLE = """
import errno, os
from raftd.snapshot import files

def load(path):
    raise OSError(errno.EACCES, "denied", str(path))

if os.environ["UNREADABLE"]:
    files.load = load
"""


def offer_wrong_state(cluster):
    """Have node 1 send a wrong state to node 3, which dies once the file is complete."""
    cluster.start_in_dispute(wrong=1, leader=1, absent=(3,))
    cluster.put("last")
    cluster.catch_up()
    cluster.compact(1)
    cluster[2].terminate()
    cluster[3].variables["RAFTD_FAIL"] = "snapshot.renamed:1"
    cluster[3].start()
    del cluster[3].variables["RAFTD_FAIL"]


def go_on_with_the_right_state(cluster):
    cluster.start(2)
    cluster.lead(2)
    with cluster[2].client(DEADLINE) as client:
        for _ in range(600):  # Enough for a save.
            client.kv.put("key", "value")


def check_set_aside(cluster):
    node = cluster[3]
    (file,) = files_in(node.data_dir)
    assert faulty.WRONG in file.read_bytes()
    cluster.start(3)
    assert not node.status().snapshot.id
    cluster.put("next", on=2)  # Files are examined after entries.
    wait_for("the file to be set aside", lambda: logged(node, "snapshot of lost data kept"))
    assert not file.exists()


@pytest.mark.parametrize("fault", ["refusal", "crash"])
def test_after_a_stop_between_passing_it_and_setting_it_aside(fault):
    with Incident(suspects=(1,)) as cluster:
        offer_wrong_state(cluster)
        node = cluster[3]
        node.wait()
        go_on_with_the_right_state(cluster)
        node.customize(AT_RENAME)
        node.variables["AT_RENAME"] = fault
        node.start()
        assert node.wait() == 1
        last_line = node.last_lines(1)
        node.variables["AT_RENAME"] = ""
        check_set_aside(cluster)
        assert fault == "crash" or "move it out of the data directory" in last_line


def test_after_a_run_in_which_it_could_not_be_read():
    with Incident(suspects=(1,)) as cluster:
        offer_wrong_state(cluster)
        node = cluster[3]
        node.wait()
        go_on_with_the_right_state(cluster)
        node.customize(UNREADABLE)
        node.variables["UNREADABLE"] = "yes"
        cluster.start(3)
        cluster.catch_up()
        node.terminate()
        node.variables["UNREADABLE"] = ""
        check_set_aside(cluster)


def test_after_the_log_has_overtaken_its_transfer():
    with Incident(suspects=(1,)) as cluster:
        node, flag = cluster[3], cluster.folder / "waits"
        node.customize(DOWNLOAD_WAITS)
        offer_wrong_state(cluster)
        wait_for("the last chunk", flag.exists)
        go_on_with_the_right_state(cluster)
        cluster.catch_up()
        flag.unlink()
        node.wait()
        check_set_aside(cluster)
