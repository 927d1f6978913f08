"""The offline commands on data directories and backups of release 0.1a."""

import json
import random
import shutil
from contextlib import closing

import pytest

from raftd import failpoints
from raftd.check_config import check_start
from raftd.config.daemon_config import load
from raftd.legacy.directory import open_store_blocking
from raftd.storage.identity import encode_json
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore
from raftwire import kv
from tests.harness.ctl import raftctl, run_ctl
from tests.harness.processes import Cluster, wait_for
from tests.legacy.old_data import (
    assert_serves,
    files,
    is_earlier,
    later_format,
    random_log,
    write_members,
)

APPLIED = 150


@pytest.fixture(scope="module")
def written(old_source, tmp_path_factory, seed):
    """Node 1 of three has an unapplied tail, with a membership change; node 2 has applied all."""
    folder, log = tmp_path_factory.mktemp("old"), random_log(random.Random(seed), "kv", 200)
    log.control(set_settings={"history_count": 50, "history_age_ms": 0, "session_ttl_ms": 0})
    log.kv("once", cas={"key": b"seat", "absent": True, "put": b"ann"})
    log.add_learner(4)
    for number in range(3):
        log.kv(put={"key": b"last", "value": bytes([number]) * 5000})
    members = [("1", 1, 2, APPLIED, log.last), ("2", 2, 2, log.last, log.last)]
    return folder, log, write_members(old_source, folder, "kv", log, members)


@pytest.fixture
def cluster(written):
    """Return a cluster whose only node has the data of node 1."""
    with Cluster(1, "--state-machine", "kv") as one:
        shutil.copytree(written[0] / "1", one[1].data_dir)
        yield one


def assert_goes_on(cluster, old):
    cluster.start()
    assert_serves(cluster[1], old)
    with cluster[1].client(30) as client:
        again = client.kv.cas("seat", "ann", expect_absent=True, idempotency_key="once")
        assert (again.succeeded, kv.current(again).value) == (True, b"ann")
        assert client.kv.put("new", "value").revision > old["revision"] + 10**9
    assert json.loads((cluster[1].data_dir / "identity.json").read_bytes())["format"] == 4


def test_looking_changes_nothing(cluster, written):
    _, log, old = written
    data_dir = cluster[1].data_dir

    def contents():
        """Without times: rocksdict writes its own small file again at every opening."""
        return {file.name: file.read_bytes() for file in (data_dir / "db").iterdir()}

    before = contents()
    info = raftctl("offline", "info", "--data-dir", data_dir)
    assert (info["format"], info["applied"], info["last_index"]) == (1, APPLIED, log.last)
    assert info["digest"] == old["digests"][APPLIED].hex()
    assert [file["index"] for file in info["snapshots"]] == [APPLIED]
    checked = raftctl("offline", "check", "--data-dir", data_dir)
    assert (checked["entries"], checked["snapshots"]) == (log.last - 1, 1)
    shown = run_ctl("offline", "log", "dump", "--data-dir", str(data_dir))
    assert "control entry of release 0.1a" in shown.out, shown.err
    inspected = raftctl("snapshot", "inspect", info["snapshots"][0]["file"])
    assert (inspected["index"], inspected["digest"]) == (APPLIED, info["digest"])
    assert contents() == before


def plan(cluster):
    report, path = cluster.folder / "report", cluster.folder / "plan"
    raftctl("recover", "collect", "--data-dir", cluster[1].data_dir, "--out", report)
    raftctl("recover", "plan", report, "--out", path)
    return path


def test_recovery_applies_the_old_tail(cluster, written):
    data_dir, path = cluster[1].data_dir, plan(cluster)
    other = shutil.copytree(written[0] / "2", cluster.folder / "other")
    raftctl("recover", "apply", path, "--data-dir", other, "--yes", expect=4)
    assert is_earlier(other)
    raftctl("recover", "apply", path, "--data-dir", data_dir, "--yes")
    raftctl("recover", "verify", "--data-dir", data_dir)
    assert_goes_on(cluster, written[2])


@pytest.mark.long
def test_a_recovery_that_the_old_release_began_is_finished(cluster, written):
    data_dir, path = cluster[1].data_dir, plan(cluster)
    values = json.loads(path.read_bytes())
    names = "old_cluster_id new_cluster_id node_id address last_index last_term applied digest"
    names += " commit conf_unapplied removed lost others may_lose words planned_ms kind"
    old_plan = encode_json({name: values[name] for name in names.split()} | {"format": 1})
    for file in (path, data_dir / "recovering.json"):
        file.write_bytes(old_plan)
    raftctl("recover", "apply", path, "--data-dir", data_dir, "--yes")
    assert_goes_on(cluster, written[2])


def test_only_apply_migrates_an_unfinished_recovery(cluster):
    node, path = cluster[1], plan(cluster)
    shutil.copy(path, node.data_dir / "recovering.json")
    node.start()
    assert node.wait() == 4
    assert "a recovery was begun" in node.last_lines()
    assert is_earlier(node.data_dir)
    (node.data_dir / "identity.json").write_text("{")
    assert raftctl("recover", "apply", path, "--data-dir", node.data_dir, "--yes")["resumed"]
    raftctl("recover", "verify", "--data-dir", node.data_dir)


def restore(cluster, backup):
    node = cluster[1]
    shutil.rmtree(node.data_dir)
    where = ["--data-dir", node.data_dir, "--peers", f"1={node.address}"]
    raftctl("snapshot", "restore", backup, "--id", "1", *where)


def test_an_old_backup_restores_with_history_and_keys(cluster, written):
    restore(cluster, next((written[0] / "2" / "snapshots").iterdir()))
    assert_goes_on(cluster, written[2])


@pytest.mark.long
def test_a_snapshot_made_before_the_first_election_restores(cluster, written):
    node = cluster[1]
    with Cluster(2, "--state-machine", "kv") as alone:
        shutil.copytree(written[0] / "2", alone[2].data_dir)
        alone[2].start()
        wait_for("the migration", lambda: alone[2].status() is not None)
        with alone[2].client(30) as client:
            client.snapshot_create()
        made = max((alone[2].data_dir / "snapshots").iterdir(), key=lambda file: len(file.name))
        assert made.read_bytes()[8:10] == b"\x00\x02"
        restore(cluster, shutil.copy(made, node.folder / "backup"))
    assert_goes_on(cluster, written[2])


def test_an_interrupted_switch_is_completed(cluster):
    node = cluster[1]
    node.variables = {failpoints.VARIABLE: "migrate.moved:3"}
    node.start()
    node.wait()
    assert not (node.data_dir / "db").exists()
    assert raftctl("offline", "info", "--data-dir", node.data_dir)["format"] == 2


@pytest.mark.parametrize("verb", [("offline", "check"), ("recover", "collect", "--out", "-")])
def test_a_later_format_is_refused_untouched(tmp_path, verb):
    before = later_format(tmp_path / "1")
    error = raftctl(*verb, "--data-dir", tmp_path / "1", expect=4)
    assert "says format 99" in error["message"]
    assert files(tmp_path / "1") == before


def test_check_config_names_a_wrong_state_machine(cluster):
    flags = {"node_id": "1", "peers": f"1={cluster[1].address}", "state_machine": "log"}
    paths = {"data_dir": str(cluster[1].data_dir), "admin_socket": str(cluster[1].socket)}
    (problem,) = check_start(load(flags | paths, {}))
    assert "--state-machine kv" in problem


@pytest.mark.parametrize("damaged", [False, pytest.param(True, marks=pytest.mark.long)])
def test_data_migrated_before_the_first_election_can_be_salvaged(cluster, written, damaged):
    node = cluster[1]
    open_store_blocking(node.data_dir, lambda store: None, lambda progress: None).close()
    source = node.data_dir.rename(cluster.folder / "damaged")
    if damaged:
        with closing(RocksStore.open(source)) as store:
            batch, epoch = store.new_batch(), bytes([LogStore.open(store).load_epoch()])
            batch.put(
                ColumnFamily.STATE, epoch + b"kzzz", (junk := random.Random(1).randbytes(9000))
            )
            store.write(batch)
            store.flush()
        for table in (source / "db").glob("*.sst"):
            table.write_bytes(table.read_bytes().replace(junk[100:120], bytes(20)))
    salvaged = raftctl("offline", "salvage", "--data-dir", source, "--to", node.data_dir)
    assert salvaged["complete"] != damaged
    if not damaged:
        assert_goes_on(cluster, written[2])
        return
    cluster.start()
    with node.client(30) as client:
        assert client.kv.get("last").value == bytes([2]) * 5000
