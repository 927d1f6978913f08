"""Advice about histories works when it is followed, and discards no acknowledged write.

Each row gives the members different data, asks one node's doctor, and lets
`tests.daemon.snapshots.literal_operator` run the commands that it prints.
"""

import shutil
import signal
from typing import NamedTuple

import pytest

from raftwire.errors import SORT_OUT
from tests.daemon.snapshots.literal_operator import Operator
from tests.harness.ctl import raftctl, run_ctl
from tests.harness.processes import running_cluster, wait_for

OPTIONS = ("--state-machine", "kv", "--election-timeout", "1s", "--heartbeat", "50ms")

# The acknowledged writes.
OLD = "in-the-backup"
NEW = "after-the-backup"  # On all first members.
OTHER = "in-the-other-history"  # Only where the changed members serve among themselves.

SHOWN = {
    "K": "never restored",
    "L": "never restored",
    "M": "never restored",
    "R": "restored or recovered",
    "C": "restored or recovered",
}
"""The words in which `offline info` tells these members apart."""


class Row(NamedTuple):
    """One way to different histories, and the operator's wish.

    ``members`` has a letter for each member:

    K  keeps its data and runs on        L  keeps its data, and starts last
    R  is restored from the backup       C  the same, with --keep-cluster-id
    Q  is restored from a later backup   A  is restored with the others, and then again
    E  starts empty                      N  the same, with --bootstrap never
    O  starts from an old copy           M  starts empty with the others, then gets its disk back
    D  has a damaged database            B  has lost bounds.json
    G  is gone with its disk             S  keeps its data, and stays stopped
    """

    members: str
    asked: int  # The node whose advice is followed.
    wanted: int  # The node whose data shall continue; 0: the backup.
    served: set[str]  # The writes that the cluster must have at the end.
    stops: tuple[int, ...] = ()  # The nodes that end by themselves.

    def __str__(self):
        return f"{self.members}-ask-{self.asked}-keep-{self.wanted or 'backup'}"


ORIGINAL, RESTORED = {OLD, NEW}, {OLD, OTHER}
QUICK = [
    Row("KKR", 3, 1, ORIGINAL),
    Row("KEE", 2, 1, ORIGINAL, stops=(2, 3)),
]
LONG = [
    # One member.
    Row("KKR", 1, 1, ORIGINAL),
    Row("KKR", 3, 0, {OLD}),
    Row("KKC", 1, 1, ORIGINAL),
    Row("KKC", 3, 1, ORIGINAL),
    Row("LLR", 3, 1, ORIGINAL),
    Row("KKE", 3, 1, ORIGINAL, stops=(3,)),
    Row("KKE", 1, 1, ORIGINAL, stops=(3,)),
    Row("KKN", 3, 1, ORIGINAL, stops=(3,)),
    Row("KKO", 3, 1, ORIGINAL, stops=(3,)),
    Row("KKD", 3, 1, ORIGINAL, stops=(3,)),
    Row("KKB", 3, 1, ORIGINAL, stops=(3,)),
    Row("KKG", 1, 1, ORIGINAL),
    Row("KKG", 3, 1, ORIGINAL),
    # A majority.
    Row("KRR", 1, 1, ORIGINAL),
    Row("KRR", 2, 2, RESTORED),
    Row("LRR", 2, 1, ORIGINAL),
    Row("KCC", 1, 1, ORIGINAL),
    Row("LCC", 1, 2, RESTORED),
    Row("LEE", 1, 1, ORIGINAL, stops=(2, 3)),
    Row("KER", 3, 1, ORIGINAL, stops=(2,)),
    Row("KEC", 1, 1, ORIGINAL, stops=(2,)),
    Row("KDD", 3, 1, ORIGINAL, stops=(2, 3)),
    Row("KRG", 2, 1, ORIGINAL),
    Row("KSE", 3, 1, ORIGINAL, stops=(3,)),
    Row("LOO", 1, 1, ORIGINAL, stops=(1,)),
    Row("LOO", 1, 2, RESTORED, stops=(1,)),
    # All.
    Row("ERR", 1, 2, RESTORED),
    Row("EER", 3, 3, {OLD}),
    Row("EER", 1, 3, {OLD}),
    Row("RQG", 1, 2, ORIGINAL),
    Row("RRA", 3, 1, RESTORED, stops=(3,)),
    Row("MEE", 1, 1, ORIGINAL),
    Row("MEE", 1, 2, {OTHER}),
    Row("BBB", 1, 1, ORIGINAL, stops=(1, 2, 3)),
    Row("DDD", 1, 1, ORIGINAL, stops=(1, 2, 3)),
    # Five voters.
    Row("KKKRE", 4, 1, ORIGINAL, stops=(5,)),
    Row("KKRRR", 1, 1, ORIGINAL),
]


def put(cluster, key, *ids):
    with cluster.client(*ids, timeout=30.0) as client:
        client.kv.put(key, key)


def restore(node, file, *options):
    shutil.rmtree(node.data_dir)
    where = ("--id", str(node.id), "--data-dir", node.data_dir, "--peers", node.arguments[1])
    raftctl("snapshot", "restore", file, *where, "--yes", *options)


def copy_data(node, target):
    """Copy a data directory as a snapshot of its disk would."""
    node.signal(signal.SIGSTOP)
    shutil.copytree(node.data_dir, target)
    node.signal(signal.SIGCONT)


def change(node, letter):
    """Give a stopped member the data that its letter stands for."""
    folder = node.folder
    if letter in "RAC":
        restore(node, folder / "backup", *(["--keep-cluster-id"] if letter == "C" else []))
    elif letter == "Q":
        restore(node, folder / "later backup")
    elif letter == "M":
        node.data_dir.rename(folder / "unmounted")
    elif letter == "D":
        (node.data_dir / "db" / "CURRENT").write_bytes(b"")
    elif letter == "B":
        (node.data_dir / "bounds.json").unlink()
    elif letter in "ENOG":
        shutil.rmtree(node.data_dir)
    if letter == "O":
        (folder / f"copy of {node.id}").rename(node.data_dir)
    elif letter == "N":
        node.arguments += ["--bootstrap", "never"]


def set_up(cluster, members):
    """Bring the members to different histories; return the writes that have a copy left."""
    letters = dict(enumerate(members, 1))

    def having(wanted):
        return [cluster[node_id] for node_id, letter in letters.items() if letter in wanted]

    # Only a leader that keeps running notices an old copy.
    raftctl("transfer-leader", "1", node=cluster[1])
    put(cluster, OLD)
    raftctl("snapshot", "save", cluster.folder / "backup", node=cluster[1])
    cluster.catch_up()
    for node in having("O"):
        copy_data(node, cluster.folder / f"copy of {node.id}")
    put(cluster, NEW)
    raftctl("snapshot", "save", cluster.folder / "later backup", node=cluster[1])
    cluster.catch_up()

    changed = having(set(members) - {"K"})
    for node in changed:
        node.kill()
    for node in changed:
        change(node, letters[node.id])
    for node in having(set(members) - set("KLGS")):
        node.start()
    written = {OLD, NEW} if set(members) & set("KLQMBD") else {OLD}
    for together in ("RA", "C", "O", "ME" if "M" in members else ""):
        if 2 * len(ids := [node.id for node in having(together)]) > len(members):
            cluster.settle(ids)
            put(cluster, OTHER, *ids)
            cluster.catch_up(ids)
            written.add(OTHER)
    for node in having("AM"):
        node.kill()
        if letters[node.id] == "A":
            restore(node, cluster.folder / "backup")
        else:
            shutil.rmtree(node.data_dir)
            (cluster.folder / "unmounted").rename(node.data_dir)
    for node in having("LAM"):
        node.start()
    for node in having("M"):
        # Each side refuses the other, and neither stops.
        for each in (node, *having("E")):
            wait_for("the refusal", lambda each=each: has_advice(each, members))
        put(cluster, "serves", *(each.id for each in having("E")))
        assert len(cluster.running()) == len(members)
    for together in ("KL", "R", "C"):
        ids = [node.id for node in having(together)]
        if 2 * len(ids) > len(members):
            cluster.settle(ids)
            put(cluster, "serves", *ids)
    return written


def has_advice(node, members):
    """Return whether a node has heard from the others, which it first takes for merely down."""
    status = node.status()
    reasons = status.health.reasons if status is not None else ()
    expected = "member replace" if members == "KKG" else SORT_OUT
    return bool(reasons) and expected in reasons[0].advice


def has_copy(directory, key):
    ran = run_ctl("offline", "log", "dump", "--read-only", "--data-dir", str(directory))
    return key in ran.out


@pytest.mark.parametrize(
    "row", [*QUICK, *(pytest.param(row, marks=pytest.mark.long) for row in LONG)], ids=str
)
@pytest.mark.sample(1)
def test_following_the_advice_ends_with_a_cluster_and_loses_no_write(row):
    with running_cluster(len(row.members), *OPTIONS) as cluster:
        written = set_up(cluster, row.members)
        for node_id in row.stops:
            assert cluster[node_id].wait() in (4, 9)
        for node in cluster.running():
            wait_for(
                f"node {node.id} to answer",
                lambda node=node: not node.running or node.status() is not None,
            )
        asked = cluster[row.asked]
        wait_for("the advice", lambda: not asked.running or has_advice(asked, row.members))

        operator = Operator(cluster, row.wanted, cluster.folder / "backup")
        steps = operator.ask_doctor(asked)
        operator.follow(steps)

        assert operator.member is not None, steps
        for node_id, holds in operator.holds.items():
            assert SHOWN.get(row.members[node_id - 1], "") in holds
        raftctl("wait", "healthy", node=operator.member)
        put(cluster, "afterwards", operator.member.id)
        with operator.member.client(30.0) as client:
            served = {key for key in written if client.kv.get(key) is not None}
        assert served == row.served
        directories = [path.parent for path in cluster.folder.glob("*/identity.json")]
        for key in written - served:
            assert any(has_copy(directory, key) for directory in directories), key
