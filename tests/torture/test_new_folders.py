"""A power cut takes away no folder that holds acknowledged data, whoever made or moved it."""

import errno
import os
import subprocess
import sys
from itertools import pairwise
from unittest import mock

import pytest

from raftd.snapshot.files import PartialFile
from raftd.storage.data_dir import INITIALIZING
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.rocksdb import RocksStore
from raftwire._folders import sync_parents
from tests.torture.marks import needs_fuse
from tests.torture.power import ForgetfulDisk


@pytest.fixture(scope="module")
def disk(tmp_path_factory):
    made = ForgetfulDisk(tmp_path_factory.mktemp("power") / "disk")
    yield made
    made.close()


def _write(store, value):
    batch = store.new_batch()
    batch.put(ColumnFamily.META, b"key", value)
    store.write(batch)
    store.sync()
    store.side_delete(INITIALIZING)
    store.close()


@pytest.mark.parametrize("origin", ["node", "operator", "moved", "link"])
@needs_fuse
def test_a_data_directory(disk, tmp_path, origin):
    path = disk.path / origin / "raftd" / "1"
    if origin in ("operator", "link"):
        path.mkdir(mode=0o700, parents=True)
    if origin == "link":
        (tmp_path / "link").symlink_to(path.parent)
        path = tmp_path / "link" / "1"
    _write(RocksStore.create(path), b"first" if origin == "moved" else b"last")
    if origin == "moved":
        path = path.rename(path.with_name("2"))
        _write(RocksStore.open(path), b"last")
    disk.forget()
    store = RocksStore.open(path)
    found = store.get(ColumnFamily.META, b"key")
    store.close()
    assert found == b"last"


@needs_fuse
def test_the_first_snapshot(disk):
    file = PartialFile(disk.path / "snapshots" / "first.tmp")
    file.stream.write(b"state")
    path = file.complete_as(bytes(32), mock.Mock(index=1, term=1)).path
    disk.forget()
    assert path.read_bytes() == b"state"


@needs_fuse
def test_a_certificate_authority(disk):
    folder = disk.path / "secrets" / "tls"
    command = "raftctl", "tls", "init", "--cluster", "shop", "--dir", folder
    subprocess.run([sys.executable, "-m", *command], check=True)
    key = (folder / "ca.key").read_bytes()
    disk.forget()
    assert (folder / "ca.key").read_bytes() == key


def test_a_folder_that_cannot_be_synced_is_skipped_but_not_a_failure(tmp_path):
    with mock.patch.object(os, "fsync", side_effect=OSError(errno.EACCES, "denied")) as fsync:
        sync_parents(tmp_path / "data")
        assert fsync.call_count > 1
        fsync.side_effect = OSError(errno.EIO, "failed")
        with pytest.raises(OSError, match="failed"):
            sync_parents(tmp_path / "data")


def _inodes_synced_for(path):
    synced = set()
    with mock.patch.object(os, "fsync", lambda fd: synced.add(os.fstat(fd).st_ino)):
        sync_parents(path)
    return synced


@pytest.mark.parametrize("is_absolute", [False, True])
@pytest.mark.parametrize("below", ["", "data"])
def test_each_link_that_leads_to_the_data(tmp_path, is_absolute, below):
    """The forgetful disk has no symbolic links, so this looks at the calls."""
    folders = [tmp_path / name / "raftd" for name in ("lib", "srv", "big")]
    for folder in folders:
        folder.mkdir(parents=True)
    (folders[-1] / "1" / below).mkdir(parents=True)
    for here, there in pairwise(folders):
        (here / "1").symlink_to(there / "1" if is_absolute else os.path.relpath(there / "1", here))
    synced = _inodes_synced_for(folders[0] / "1" / below)
    assert synced >= {each.stat().st_ino for one in folders for each in (one, one.parent)}


def test_a_link_that_only_the_kernel_can_follow(tmp_path):
    """Such as /proc/PID/root, whose text is a path in another mount namespace."""
    (tmp_path / "volume" / "data").mkdir(parents=True)
    (tmp_path / "root").symlink_to("volume")
    with mock.patch.object(os, "readlink", return_value=str(tmp_path / "not" / "here")):
        synced = _inodes_synced_for(tmp_path / "root" / "data")
    assert synced >= {tmp_path.stat().st_ino, (tmp_path / "volume").stat().st_ino}
