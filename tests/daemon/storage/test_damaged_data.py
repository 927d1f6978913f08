"""Starts of real nodes on damaged, lost or foreign data.

Data that cannot be trusted is refused, with an exit status and a reason, before the node listens or
votes. `test_rocks` tries the store alone in more ways; tests/RELIABILITY.md has the table.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftd.storage.sync_mark import SYNC_MARK_FILE
from raftwire import AdminError
from tests.harness.processes import Cluster, Node, running_cluster, wait_for
from tests.harness.strace import needs_strace

CORRUPT = 9
IDENTITY = 4
DISK = 74
HOST_STATUS = {"EROFS": 73, "EMFILE": 71, "ENOMEM": 71, "EACCES": 77}
PUTS = 200

Damage = Callable[[Path], None]


@pytest.fixture(scope="module")
def alone() -> Iterator[Cluster]:
    """A node that was killed under load; its data has tables and a wal, and an older copy."""
    with running_cluster(1, "--state-machine", "kv", "--cluster-token", "ours") as cluster:
        node = cluster[1]
        with node.client(30.0) as client:
            for number in range(PUTS):
                client.kv.put(f"k{number}", os.urandom(2_000))
        assert node.terminate() == 0
        shutil.copytree(node.data_dir, cluster.folder / "older")
        cluster.start()
        with node.client(30.0) as client:
            for number in range(PUTS):
                client.kv.put(f"later{number}", os.urandom(2_000))
        node.kill()
        shutil.copytree(node.data_dir, cluster.folder / "kept")
        yield cluster


@pytest.fixture
def node(alone: Cluster) -> Iterator[Node]:
    """That node, stopped, with its data as it was when it was killed."""
    one = alone[1]
    shutil.rmtree(one.data_dir, ignore_errors=True)
    shutil.copytree(alone.folder / "kept", one.data_dir)
    one.log_path.unlink(missing_ok=True)
    one.socket.unlink(missing_ok=True)
    yield one
    one.kill()


def largest(data: Path, pattern: str) -> Path:
    return max((data / "db").glob(pattern), key=lambda path: path.stat().st_size)


def flip(path: Path, at: float) -> None:
    content = bytearray(path.read_bytes())
    content[int(len(content) * at)] ^= 0x10
    path.write_bytes(content)


def cut(path: Path, left: float) -> None:
    os.truncate(path, int(path.stat().st_size * left))


def wal_files(data: Path) -> None:
    for path in (data / "db").glob("*.log"):
        path.unlink()


def older(data: Path) -> None:
    shutil.rmtree(data)
    shutil.copytree(data.parent / "older", data)
    # An operator who restores only the database leaves the other files as they are.
    shutil.copy(data.parent / "kept" / "bounds.json", data)


def newer_format(data: Path) -> None:
    path = data / "identity.json"
    values = json.loads(path.read_bytes())
    del values["crc32"]
    values["format"] = 99
    body = json.dumps(values, sort_keys=True)
    path.write_text(
        json.dumps({**values, "crc32": zlib.crc32(body.encode())}, sort_keys=True) + "\n"
    )


REFUSED: dict[str, tuple[Damage, int, str]] = {
    "a flipped bit in the WAL": (
        lambda data: flip(largest(data, "*.log"), 0.5), CORRUPT, "files are missing or damaged",
    ),
    "a table cut short": (lambda data: cut(largest(data, "*.sst"), 0.5), CORRUPT, "damaged"),
    "a table gone": (lambda data: largest(data, "*.sst").unlink(), CORRUPT, "missing"),
    "a flipped bit in MANIFEST": (
        lambda data: flip(largest(data, "MANIFEST-*"), 0.5), CORRUPT, "damaged",
    ),
    "MANIFEST gone": (lambda data: largest(data, "MANIFEST-*").unlink(), CORRUPT, "missing"),
    "CURRENT empty": (lambda data: cut(data / "db" / "CURRENT", 0), CORRUPT, "damaged"),
    "CURRENT gone": (lambda data: (data / "db" / "CURRENT").unlink(), CORRUPT, "CURRENT"),
    "the WAL gone": (wal_files, IDENTITY, "less than bounds.json recorded"),
    "the database gone": (lambda data: shutil.rmtree(data / "db"), CORRUPT, "gone"),
    "an older copy put back": (older, IDENTITY, "less than bounds.json recorded"),
    "a newer format": (newer_format, IDENTITY, "start the newer one"),
    "no identity": (lambda data: (data / "identity.json").unlink(), IDENTITY, "identity.json"),
}  # fmt: skip


def refused(node: Node, status: int, words: str) -> None:
    """Fail unless a node ends with this status and reason before it listens."""
    wait_for("the node to end", lambda: not node.running)
    last = node.last_lines(40)
    assert node.wait() == status, last
    assert words in last, last
    assert '"serving"' not in last
    assert not node.socket.exists()


@pytest.mark.sample(4)
@pytest.mark.parametrize("what", REFUSED)
def test_untrusted_data_is_refused(node: Node, what: str) -> None:
    damage, status, words = REFUSED[what]
    damage(node.data_dir)
    node.start()
    refused(node, status, words)


def answers(node: Node) -> bool:
    """Wait until a node answers or ends; return whether it answers."""
    answered = False

    def decided() -> bool:
        nonlocal answered
        answered = node.status() is not None
        return answered or not node.running

    wait_for("the node to answer or to end", decided)
    return answered


def read_all(node: Node) -> None:
    """Read every key and the log; fail if a key is missing."""
    with node.client(30.0) as client:
        client.waits_for_restarts = False  # The node stops at the damage.
        client.wait("leader", timeout=30.0)
        for number in range(PUTS):
            for prefix in ("k", "later"):
                assert client.kv.get(f"{prefix}{number}") is not None, f"{prefix}{number} is gone"
        list(client.log_read())


def test_a_torn_end_of_the_wal_is_dropped(node: Node) -> None:
    wal = largest(node.data_dir, "*.log")
    os.truncate(wal, wal.stat().st_size - 7)
    (node.data_dir / SYNC_MARK_FILE).unlink()  # As if the last sync had not returned.
    node.start()
    assert answers(node), node.last_lines()
    with node.client(30.0) as client:
        client.wait("leader", timeout=30.0)
        # The torn record holds only the last put; a real crash tears only unacknowledged ones.
        assert all(client.kv.get(f"later{number}") is not None for number in range(PUTS - 1))
    assert node.terminate() == 0


def test_a_torn_end_of_the_manifest_is_dropped(node: Node) -> None:
    with open(max(node.data_dir.glob("db/MANIFEST-*")), "ab") as manifest:
        manifest.write(b"\x01\x02\x03\x04\x00\x04\x01" + bytes(1024))  # Its sectors are lost.
    node.start()
    assert answers(node), node.last_lines()
    read_all(node)


def test_check_config_takes_a_torn_end_of_the_wal_for_no_damage(node: Node) -> None:
    with open(largest(node.data_dir, "*.log"), "ab") as wal:
        wal.write(b"\x01\x02\x03\x04\x20\x00\x01" + bytes(1024))  # A header, and lost sectors.
    done = node.check_config()
    assert done.returncode == 0, done.stderr


@pytest.mark.sample(1)
@pytest.mark.parametrize("at", [0.05, 0.3, 0.6, 0.9])
def test_a_flipped_bit_in_a_table_never_hides_data(node: Node, at: float) -> None:
    flip(largest(node.data_dir, "*.sst"), at)
    node.start()
    try:
        if answers(node):
            read_all(node)
            # The bit is in a part that is not read, such as a filter.
            assert node.terminate() in (0, CORRUPT)
            return
    except AdminError:
        wait_for("the node to stop", lambda: not node.running)
    assert node.wait() == CORRUPT, node.last_lines()
    assert "member replace" in node.last_lines(), "the advice is missing"


def test_a_truncated_manifest_hides_no_acknowledged_write(node: Node) -> None:
    """RocksDB may open it with an older list of files; then bounds.json shows the loss."""
    cut(largest(node.data_dir, "MANIFEST-*"), 0.7)
    node.start()
    if answers(node):
        read_all(node)
    else:
        assert node.wait() in (IDENTITY, CORRUPT), node.last_lines()
        assert '"serving"' not in node.last_lines(40)


@pytest.mark.long
@pytest.mark.parametrize(
    ("call", "error", "pattern"),
    [
        ("fdatasync,fsync", "EDQUOT", ""),
        pytest.param("read", "EIO", "*.log", marks=pytest.mark.long),
        pytest.param("read", "EIO", "MANIFEST-*", marks=pytest.mark.long),
        pytest.param("pread64", "EIO", "*.sst", marks=pytest.mark.long),
        pytest.param("openat", "EIO", "*.sst", marks=pytest.mark.long),
        pytest.param("openat", "EROFS", "LOCK", marks=pytest.mark.long),
        pytest.param("openat", "EIO", "CURRENT", marks=pytest.mark.long),
    ],
)
@needs_strace
def test_an_io_error_at_the_start_is_not_called_damage(
    node: Node, monkeypatch: pytest.MonkeyPatch, call: str, error: str, pattern: str
) -> None:
    only = ["-P", str(largest(node.data_dir, pattern))] if pattern else []
    faults = ["-e", f"trace={call}", "-e", f"inject={call}:error={error}"]
    with monkeypatch.context() as patched:
        strace = ["strace", "-f", "--seccomp-bpf", "-o", "/dev/null", *only, *faults]
        patched.setattr(node, "prefix", strace)
        node.start()
        refused(node, HOST_STATUS.get(error, DISK), "start the node again")
    assert "member replace" not in node.last_lines()
    node.start()
    assert answers(node), node.last_lines()
    read_all(node)


def test_a_directory_of_another_user_or_read_only(node: Node) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root may give files away and mount")
    os.chown(node.data_dir, 12345, -1)
    node.start()
    refused(node, IDENTITY, "start raftd as user 12345")
    os.chown(node.data_dir, 0, -1)
    mount = ["mount", "--bind", str(node.data_dir), str(node.data_dir)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("nothing may be mounted here")
    try:
        subprocess.run(["mount", "-o", "remount,bind,ro", node.data_dir], check=True)
        node.log_path.unlink()
        node.start()
        refused(node, HOST_STATUS["EROFS"], "read-only")
    finally:
        subprocess.run(["umount", "-l", node.data_dir], check=True)
