"""A snapshot file that cannot be read to its end is replaced by a new one."""

import os

import pytest

from raftd.snapshot.files import SnapshotStore
from tests.daemon.soundness.incident import Incident, logged, saved, value_in
from tests.harness import faulty
from tests.harness.ctl import on, raftctl

pytestmark = pytest.mark.long

BAD_SECTORS = """
import builtins, errno, io, os

class Unreadable(io.BufferedReader):
    def read(self, *arguments):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    readinto = read

def open(path, *arguments, open=open, **options):
    if str(path).endswith((".raftsnap", ".part")) and os.stat(path).st_mtime == 0:
        return Unreadable(io.FileIO(path))
    return open(path, *arguments, **options)

builtins.open = open
"""


def truncate(path):
    os.truncate(path, path.stat().st_size - 20)


def make_unreadable(path):
    os.utime(path, (0, 0))


def damage_snapshot(node, damage):
    raftctl("snapshot", "save", "--force", node.folder / "earlier", node=node)
    (path,) = (node.data_dir / "snapshots").iterdir()
    damage(path)


@pytest.mark.parametrize("damage", [truncate, make_unreadable])
def test_a_lagging_member_catches_up(damage):
    with Incident(suspects=()) as cluster:
        cluster[1].customize(BAD_SECTORS)
        cluster.start()
        cluster.lead(1)
        cluster[3].kill()
        cluster.go_on_without_the_log(1, 2)
        damage_snapshot(cluster[1], damage)
        cluster.start(3)
        cluster.check_sound(k1="right")


@pytest.mark.parametrize("damage", [truncate, make_unreadable])
def test_the_next_backup_succeeds(damage, short_dir):
    with Incident(1, suspects=()) as cluster:
        node = cluster[1]
        node.customize(BAD_SECTORS)
        cluster.start()
        cluster.put("balance")
        damage_snapshot(node, damage)
        first = on(node, "snapshot", "save", str(short_dir / "first"))
        raftctl("snapshot", "save", short_dir / "second", node=node)
        # After a further entry, the first backup would not have used the damaged file.
        event = "snapshot damaged" if damage is truncate else "snapshot unreadable"
        assert first.code == 0 or logged(node, event)


def test_a_repair_saves_the_state():
    with Incident() as cluster:
        cluster[3].customize(BAD_SECTORS)
        cluster.start()
        cluster.outvote(3)
        damage_snapshot(cluster[3], make_unreadable)
        assert value_in(raftctl("repair", "--yes", node=cluster[3])["backup"]) == faulty.WRONG


DENIES_ACCESS = BAD_SECTORS.replace(
    "return Unreadable(io.FileIO(path))", "raise OSError(errno.EACCES, 'Permission denied')"
)


def test_a_file_that_cannot_be_opened_is_replaced(short_dir):
    with Incident() as cluster:
        for node_id in (1, 3):
            cluster[node_id].customize(DENIES_ACCESS)
        cluster.start()
        cluster.lead(1)
        cluster[2].kill()
        cluster.go_on_without_the_log(1, 3)
        damage_snapshot(cluster[1], make_unreadable)
        cluster.start(2)
        cluster.check_sound(k1="right")

        cluster.outvote(3)
        backup = ("snapshot", "save", "--force", str(short_dir / "backup"))
        raftctl(*backup, node=cluster[3])
        for path in (cluster[3].data_dir / "snapshots").iterdir():
            make_unreadable(path)
        raftctl("repair", "--yes", node=cluster[3])


DAMAGES_THE_FIRST_DOWNLOAD = """
from raftd.snapshot.files import PartialDownload

def finish(self, finish=PartialDownload.finish):
    PartialDownload.finish = finish
    file = finish(self)
    {}
    return file

PartialDownload.finish = finish
"""

LEAVES_AN_UNREADABLE_PART = """
from raftd.snapshot.files import SnapshotStore

def receive(self, manifest, receive=SnapshotStore.receive):
    SnapshotStore.receive = receive
    (path := self.directory / (manifest.id + ".part")).write_bytes(b"RAFT")
    os.utime(path, (0, 0))
    return receive(self, manifest)

SnapshotStore.receive = receive
"""


@pytest.mark.parametrize(
    "fault",
    [
        DAMAGES_THE_FIRST_DOWNLOAD.format("os.utime(file.path, (0, 0))"),
        DAMAGES_THE_FIRST_DOWNLOAD.format("os.pwrite(os.open(file.path, os.O_WRONLY), b'@', 8)"),
        LEAVES_AN_UNREADABLE_PART,
    ],
    ids=["unreadable", "damaged version", "unreadable part"],
)
def test_a_receiver_downloads_its_copy_again(fault):
    with Incident(suspects=()) as cluster:
        cluster[3].customize(BAD_SECTORS + fault)
        cluster.start()
        cluster.lead(1)
        cluster[3].kill()
        cluster.go_on_without_the_log(1, 2)
        cluster.start(3)
        cluster.check_sound(k1="right")
        assert logged(cluster[1], "snapshot not sent")


def test_a_backup_from_a_file_that_cannot_be_opened_advises_a_repetition(short_dir):
    with Incident(1, suspects=()) as cluster:
        node = cluster[1]
        node.customize(DENIES_ACCESS.replace("st_mtime == 0", "st_size"))
        cluster.start()
        cluster.put("balance")
        assert "repeat the command" in on(node, "snapshot", "save", str(short_dir / "backup")).err


IMMUTABLE = """
import errno, pathlib

def unlink(path, missing_ok=False, unlink=pathlib.Path.unlink):
    if path.exists() and path.stat().st_mtime == 0:
        raise OSError(errno.EPERM, "immutable", str(path))
    unlink(path, missing_ok)

pathlib.Path.unlink = unlink
"""


@pytest.mark.parametrize("fault", [BAD_SECTORS, DENIES_ACCESS], ids=["bad sector", "no access"])
def test_files_that_can_be_neither_read_nor_deleted_are_left_aside(fault):
    with Incident(suspects=()) as cluster:
        for node_id in (1, 3):
            cluster[node_id].customize(fault + IMMUTABLE)
        cluster.start()
        cluster.lead(1)
        cluster[3].kill()
        cluster.go_on_without_the_log(1, 2)
        damage_snapshot(cluster[1], make_unreadable)
        for name in ("2-1-0123456789abcdef.part", "making-2-1.tmp"):
            (path := cluster[3].data_dir / "snapshots" / name).touch()
            make_unreadable(path)
        cluster.start(3)
        cluster.check_sound(k1="right")
        assert logged(cluster[1], "old snapshot not deleted")


def test_a_repair_neither_saves_such_a_file_nor_leaves_it_behind():
    with Incident() as cluster:
        node = cluster[3]
        node.customize(DENIES_ACCESS + IMMUTABLE)
        cluster.start()
        cluster.outvote(3)
        damage_snapshot(node, make_unreadable)
        (path,) = (node.data_dir / "snapshots").iterdir()
        assert path.name in on(node, "repair", "--yes").err
        assert all(file.stat().st_mtime for file in saved(node))
        path.touch()
        raftctl("repair", "--yes", node=node)
        assert not path.exists()


def test_a_repair_deletes_a_file_that_was_unreadable_at_the_start():
    """After a later start it would pass for a snapshot of the repaired state."""
    with Incident() as cluster:
        node = cluster[3]
        node.customize(DENIES_ACCESS)
        cluster.start()
        cluster.outvote(3)
        damage_snapshot(node, make_unreadable)
        (path,) = (node.data_dir / "snapshots").iterdir()
        cluster.restart(3)
        cluster.settle()
        raftctl("repair", "--yes", node=node)
        assert not path.exists()


def test_a_part_that_cannot_be_deleted_does_not_count_as_free_space(tmp_path):
    (tmp_path / "2-1-0123456789abcdef.part" / "obstacle").mkdir(parents=True)
    files = SnapshotStore(tmp_path)
    files.drop_obsolete_parts(2)
    assert files.bytes_present("9-1-0123456789abcdef") == 0


def test_an_unfinished_file_that_cannot_be_deleted_does_not_prevent_a_repair():
    with Incident() as cluster:
        node = cluster[3]
        node.customize(IMMUTABLE)
        cluster.start()
        cluster.outvote(3)
        (path := node.data_dir / "snapshots" / "making-2-1.tmp").touch()
        make_unreadable(path)
        raftctl("repair", "--yes", node=node)
        assert logged(node, "old snapshot not deleted")
