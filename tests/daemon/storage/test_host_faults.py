"""A full disk, a mount, a permission, a limit or a running node is not called damage."""

import asyncio
import contextlib
import errno
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import raftd
from raftctl.ports import free_port
from raftd.offline import opening
from raftd.offline.__main__ import _report
from raftd.offline.check import check as check_offline
from raftd.storage.host_faults import HostFault
from raftd.storage.kvstore import DataChanged, StoreError
from raftd.storage.wal import wal_files
from tests.harness.ctl import raftctl
from tests.harness.processes import environment, running_cluster
from tests.repo.tree import ROOT

LIMIT, READ_ONLY, DISK, PERMISSION = 71, 73, 74, 77


@pytest.fixture(scope="module")
def stopped():
    """A cluster of one that was killed, with tables, a WAL and a snapshot."""
    with running_cluster(1) as cluster:
        for _ in range(2):
            cluster.start()
            with cluster[1].client() as client:
                client.kv.put("key", "value")
                client.snapshot_create()
            cluster[1].kill()
        yield cluster


@contextlib.contextmanager
def mounted(path, *how):
    done = subprocess.run(["mount", *how, path], capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"mounting is not allowed: {done.stderr.strip()}")
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", path], check=True)


@contextlib.contextmanager
def first_write_fails(data_dir):
    """Let rocksdict's own write, the first of each opening, find a full disk."""
    if not Path("/dev/full").exists():
        pytest.skip("there is no /dev/full")
    file = data_dir / "db" / "rocksdict-config.json"
    file.unlink()
    file.symlink_to("/dev/full")
    try:
        yield
    finally:
        file.unlink()


def still_serves(cluster):
    cluster.start()
    with cluster[1].client() as client:
        assert client.kv.get("key").value == b"value"
    cluster[1].kill()


def test_a_start_on_a_full_disk(stopped):
    node = stopped[1]
    with first_write_fails(node.data_dir):
        node.start()
        assert node.wait() == DISK
        assert "the disk is full" in node.last_lines(1)
        raftctl("offline", "check", "--data-dir", node.data_dir)
    still_serves(stopped)


def test_an_embedded_node_on_a_full_disk(tmp_path):
    peers = {1: f"127.0.0.1:{free_port()}"}

    async def start_and_close():
        async with raftd.Node(1, peers=peers, data_dir=tmp_path / "1"):
            pass

    asyncio.run(start_and_close())
    with first_write_fails(tmp_path / "1"), pytest.raises(StoreError) as caught:
        asyncio.run(start_and_close())
    assert caught.value.fault is HostFault.DISK_FULL
    asyncio.run(start_and_close())


def test_a_read_only_mount(stopped):
    node, check = stopped[1], ("offline", "check", "--data-dir", stopped[1].data_dir)
    with wal_files(node.data_dir / "db")[-1].open("ab") as wal:
        wal.write(b"\x01\x02\x03\x04\x10\x00\x01" + bytes(600))  # A torn write is no damage either.
    with mounted(node.data_dir, "-o", "bind,ro", node.data_dir):
        node.start()
        assert node.wait() == READ_ONLY
        assert "the file system is read-only" in node.last_lines(1)
        refusal = raftctl(*check, expect=READ_ONLY)
        assert (refusal["code"], "--read-only" in refusal["hint"]) == ("READ_ONLY", True)
        assert raftctl(*check, "--read-only")["entries"] > 0
    still_serves(stopped)


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "status"),
    [("files", LIMIT), ("size", LIMIT), ("space", DISK), ("permission", PERMISSION)],
)
def test_every_degree_of_a_refusal_has_the_same_status(stopped, kind, status):
    with contextlib.ExitStack() as stack:
        work = Path(tempfile.mkdtemp(dir=stopped.folder.parent))
        stack.callback(shutil.rmtree, work)
        work.chmod(0o755)
        if kind == "space":
            stack.enter_context(mounted(work, "-t", "tmpfs", "-o", "size=4m", "tmpfs"))
        module = (sys.executable, "-m", "tests.daemon.storage.refusing")
        output = subprocess.check_output(
            [*module, kind, stopped[1].data_dir, work], cwd=ROOT, env=environment()
        )
    outcomes = json.loads(output)
    assert [each for each in outcomes if each[1] not in (0, status) or each[3]] == []
    assert {each[1] for each in outcomes} >= {status}


@pytest.mark.parametrize("changes", [1, pytest.param(5, marks=pytest.mark.long)])
def test_a_node_that_changes_its_files_while_they_are_read(stopped, monkeypatch, changes):
    left = iter(range(changes))

    def restart(kv):
        """Between the database and the files beside it."""
        if next(left, None) is not None:
            stopped[1].kill()
            stopped.start()
        return kv

    monkeypatch.setattr(opening, "readable", restart)
    stopped.start()
    with (
        pytest.raises(DataChanged) if changes == 5 else contextlib.nullcontext(),
        opening.opened({"data_dir": stopped[1].data_dir, "read_only": True}) as store,
    ):
        assert store.hard_state.term == stopped[1].status().term
    stopped[1].kill()


@pytest.mark.parametrize("number", [errno.EIO, errno.ESTALE, errno.EBADMSG, errno.EUCLEAN])
def test_an_offline_command_blames_a_failing_file_system(number):
    code, message, status = _report(OSError(number, os.strerror(number)))
    assert (code, status) == ("DISK_ERROR", 74)
    assert "dmesg" in message


def test_a_check_names_the_snapshot_that_cannot_be_read(stopped, monkeypatch):
    def fail(stream):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr("raftd.offline.check.verify_file", fail)
    arguments = {"data_dir": stopped[1].data_dir, "read_only": True}
    with pytest.raises(OSError, match="raftsnap") as caught:
        check_offline(arguments)
    _, message, status = _report(caught.value)
    assert status == DISK
    assert str(opening.snapshot_files(arguments)[0]) in message
