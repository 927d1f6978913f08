"""The verdict on damaged data, and what `raftctl offline salvage` makes of its last copy."""

import hashlib
import random
import re
import shutil
import subprocess
import sys

import pytest

from raftd.storage.fragments import read_record
from raftd.storage.identity import decode_json, encode_json
from raftd.storage.incomplete import TERM_UNKNOWN
from raftd.storage.kvstore import ColumnFamily, CorruptionError
from raftd.storage.rocksdb import RocksStore
from raftd.storage.rocksdb_salvage import DamagedStore
from raftwire import AdminError
from tests.harness.ctl import raftctl
from tests.harness.processes import environment, running_cluster
from tests.harness.strace import needs_strace

IN_TABLES, IN_WAL = 120, 20
VALUES = {
    f"k{number:03}".encode(): random.Random(number).randbytes(1000)
    for number in range(IN_TABLES + IN_WAL)
}


@pytest.fixture(scope="module", params=["kv", pytest.param("log", marks=pytest.mark.long)])
def alone(request):
    """A killed node with keys in tables and in its WAL; kv is the default or a named machine."""
    with running_cluster(1, "--state-machine", request.param) as cluster:
        node, pairs = cluster[1], list(VALUES.items())
        for part in (pairs[:IN_TABLES], pairs[IN_TABLES:]):
            if node.running and part[0] != pairs[0]:
                assert node.terminate() == 0
                cluster.start()
            with node.client(30.0) as client:
                for key, value in part:
                    client.kv.put(key, value)
        node.kill()
        shutil.copytree(node.data_dir, cluster.folder / "kept")
        yield cluster


@pytest.fixture
def cluster(alone):
    for folder in (alone[1].data_dir, alone.folder / "damaged"):
        shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(alone.folder / "kept", alone[1].data_dir)
    yield alone
    alone[1].kill()


def overwrite(data_dir, pattern, key, change):
    """Change bytes in the last copy of a key's value, in the largest file of a kind."""
    file = max((data_dir / "db").glob(pattern), key=lambda path: path.stat().st_size)
    data = bytearray(file.read_bytes())
    at = data.rindex(VALUES[key][500:520])
    data[at : at + 8] = change(data[at : at + 8])
    file.write_bytes(data)
    return file


def invert(data):
    return bytes(byte ^ 0xFF for byte in data)


def fingerprint(folder):
    files = sorted(path for path in folder.rglob("*") if path.is_file() and path.name != "LOCK")
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in files}


def salvage(cluster):
    """Salvage the node's data and start it; return the answer, and the keys that are missing."""
    node, damaged = cluster[1], cluster.folder / "damaged"
    node.data_dir.rename(damaged)
    before = fingerprint(damaged)
    done = raftctl("offline", "salvage", "--data-dir", damaged, "--to", node.data_dir)
    assert fingerprint(damaged) == before
    cluster.start()
    with node.client(30.0) as client:
        found = {pair.key: pair.value for pair in client.kv.range()}
        assert client.kv.put("new", "write").revision > 10**15
    assert found.items() <= VALUES.items()
    return done, sorted(VALUES.keys() - found.keys())


@pytest.mark.long
def test_the_verdict_survives_restarts_until_a_check_clears_it(cluster):
    node = cluster[1]
    table = overwrite(node.data_dir, "*.sst", b"k060", invert)
    cluster.start()
    with pytest.raises(AdminError), node.client() as client:
        client.kv.get("k060")
    assert node.wait() == 9
    for _ in range(2):
        node.start()
        assert node.wait() == 9
        assert "was found damaged" in node.last_lines(1)
        assert raftctl("offline", "check", "--data-dir", node.data_dir, expect=9)
    assert table.name in raftctl("offline", "info", "--data-dir", node.data_dir)["damaged"]
    shutil.copy(cluster.folder / "kept" / "db" / table.name, table)
    assert raftctl("offline", "check", "--data-dir", node.data_dir)["damage_cleared"]
    cluster.start()


def test_a_damaged_block_loses_only_the_keys_that_are_named(cluster):
    overwrite(cluster[1].data_dir, "*.sst", b"k060", invert)
    done, missing = salvage(cluster)
    (lost,) = done["lost"]
    after, before = re.match(r"keys of kv after '(.*)' and before '(.*?)'", lost).groups()
    assert missing == [key for key in VALUES if after < key.decode() < before]
    assert b"k060" in missing
    assert len(missing) < 10
    assert not done["complete"]


def test_a_flipped_bit_in_the_wal_is_repaired(cluster):
    overwrite(cluster[1].data_dir, "*.log", b"k125", lambda data: bytes([data[0] ^ 4]) + data[1:])
    done, missing = salvage(cluster)
    assert (missing, done["complete"], len(done["repaired"])) == ([], True, 1)


def test_a_damaged_wal_loses_the_writes_from_there_on(cluster):
    overwrite(cluster[1].data_dir, "*.log", b"k125", invert)
    done, missing = salvage(cluster)
    assert missing == [key for key in VALUES if key >= b"k125"]
    assert done["lost"] == [f"all writes after log index {done['last_index']}"]


@pytest.mark.parametrize(
    ("log", "bounds"),
    [
        ("gone", "intact"),
        ("empty", "intact"),
        ("zeroed end", "intact"),
        ("gone", "gone"),
        ("gone", "damaged"),
    ],
)
def test_a_loss_in_the_wal_is_reported_without_the_sync_mark(cluster, log, bounds):
    data_dir = cluster[1].data_dir
    (data_dir / "synced").unlink()
    (file,) = (data_dir / "db").glob("*.log")
    data = file.read_bytes()
    file.write_bytes(data[:4096].ljust(len(data), b"\0") if log == "zeroed end" else b"")
    if log == "gone":
        file.unlink()
    # As on a follower that has seen no new term since its start.
    file = data_dir / "bounds.json"
    recorded = decode_json(file.read_bytes(), file.name) | {"sequence": 0, "term": 0, "commit": 0}
    file.write_bytes(encode_json(recorded) if bounds == "intact" else b"{")
    if bounds == "gone":
        file.unlink()
    done, missing = salvage(cluster)
    assert missing
    assert done["lost"] == [f"all writes after log index {done['last_index']}"]


@pytest.mark.parametrize("name", ["db/IDENTITY", "synced"])
def test_a_zeroed_file_hides_no_loss_of_whole_records(cluster, name):
    data_dir = cluster[1].data_dir
    (file,) = (data_dir / "db").glob("*.log")
    data, end = file.read_bytes(), 0
    while end < data.index(VALUES[b"k130"][500:520]):
        end = read_record(data, end, verify=True)[1]
    file.write_bytes(data[:end])
    (data_dir / name).write_bytes(bytes((data_dir / name).stat().st_size))
    done, missing = salvage(cluster)
    assert missing == [key for key in VALUES if key > b"k130"]
    assert done["lost"] == [f"all writes after log index {done['last_index']}"]


def test_the_mark_of_an_incomplete_log_is_reported(cluster):
    (cluster[1].data_dir / "incomplete.json").write_bytes(TERM_UNKNOWN)
    done, _ = salvage(cluster)
    assert done["lost"] == [f"all writes after log index {done['last_index']}"]


@pytest.mark.long
@pytest.mark.parametrize("pattern", ["MANIFEST-*", "CURRENT", "*.sst", "*.log"])
def test_with_a_missing_file_the_rest_is_salvaged(cluster, pattern):
    max((cluster[1].data_dir / "db").glob(pattern), key=lambda path: path.stat().st_size).unlink()
    done, missing = salvage(cluster)
    assert done["lost"]
    assert len(missing) == {"*.sst": IN_TABLES, "*.log": IN_WAL}.get(pattern, 0)


@pytest.mark.long
@pytest.mark.parametrize("pattern", ["MANIFEST-*", "CURRENT"])
def test_without_the_list_of_tables_keys_that_are_only_in_the_wal_are_salvaged(pattern):
    with running_cluster(1, "--state-machine", "kv") as cluster:
        with cluster[1].client(30.0) as client:
            for key, value in VALUES.items():
                client.kv.put(key, value)
        cluster[1].kill()
        for file in (cluster[1].data_dir / "db").glob(pattern):
            file.write_bytes(b"")
        assert salvage(cluster)[1] == []


@pytest.mark.long
@needs_strace
def test_a_failing_disk_is_salvaged(cluster):
    """It is mounted read-only, and one read of a table fails."""
    node, failing = cluster[1], cluster.folder / "damaged"
    node.data_dir.rename(failing)
    mount = ["mount", "--bind", "-o", "ro", failing, failing]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("nothing may be mounted here")
    table = max((failing / "db").glob("*.sst"), key=lambda path: path.stat().st_size)
    # The first read takes a megabyte; after it, the table is read page by page.
    fault = ["-P", table, "-e", "trace=pread64", "-e", "inject=pread64:error=EIO:when=1..2"]
    command = ["offline", "salvage", "--data-dir", failing, "--to", node.data_dir]
    try:
        done = subprocess.run(
            ["strace", "-f", "-o", "/dev/null", *fault, sys.executable, "-m", "raftctl", *command],
            env=environment(),
            capture_output=True,
            text=True,
            check=True,
        )
    finally:
        subprocess.run(["umount", "-l", failing], check=True)
    assert "LOST: " in done.stdout
    cluster.start()
    with node.client(30.0) as client:
        assert client.kv.get("k100").value == VALUES[b"k100"]


def test_keys_of_other_tables_are_kept_across_a_damaged_block(tmp_path):
    state, store = ColumnFamily.STATE, RocksStore.create(tmp_path / "node")
    store.side_delete("initializing")
    current = {}
    for step, version in ((1, b"old"), (50, b"new")):
        batch = store.new_batch()
        for number in range(0, 3000, step):
            key = b"\0%04d" % number
            current[key] = version + random.Random(number).randbytes(200)
            batch.put(state, key, current[key])
        store.write(batch)
        store.flush()
    store.close()
    newest = max((tmp_path / "node" / "db").glob("*.sst"))
    with newest.open("r+b") as stream:
        stream.seek(6000)
        stream.write(b"damaged!")
    damaged = DamagedStore(tmp_path / "node", tmp_path / "work", lambda _: None)
    found = dict(damaged.scan(state, b"\0", b"\1"))
    with pytest.raises(CorruptionError):
        damaged.get(state, b"\x001500")
    damaged.close()
    assert found.items() <= current.items()
    (hole,) = damaged.holes
    assert sorted(current.keys() - found.keys()) == hole.named
    assert len(hole.named) < 50


def test_a_second_attempt_removes_the_copy_that_a_killed_one_left(cluster):
    """That copy is as large as the database, and nothing else would ever delete it."""
    source = cluster[1].data_dir.rename(cluster.folder / "damaged")
    target = cluster[1].data_dir
    killed = "from raftd.offline import salvage as s; import os, sys\n"
    killed += "s._Salvage = lambda *_: os._exit(3)\n"
    killed += "s.run({'data_dir': sys.argv[1], 'to': sys.argv[2]})"
    command = [sys.executable, "-c", killed, source, target]
    assert subprocess.run(command, env=environment(), check=False).returncode == 3
    assert list(target.glob("salvage*"))
    raftctl("offline", "salvage", "--data-dir", source, "--to", target)
    assert not list(target.glob("salvage*"))
