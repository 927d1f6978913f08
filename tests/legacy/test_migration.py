"""Real nodes on data of release 0.1a: kills, full disks, refusals, and whole clusters."""

import asyncio
import errno
import json
import random
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

import raftd
from raftctl.ports import free_port
from raftd import failpoints
from raftd.bootstrap import cluster_id_of
from raftd.cli import main
from raftd.legacy import directory, switch
from raftd.storage.data_dir import MIGRATION_DIR
from raftd.storage.identity import LaterFormat, check_token
from raftd.storage.kvstore import ColumnFamily, CorruptionError, DataDirError, LockedError
from raftd.storage.rocksdb import RocksStore
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, environment, running_cluster, wait_for
from tests.legacy.machines import Tally
from tests.legacy.old_data import (
    OldLog,
    assert_serves,
    files,
    is_earlier,
    later_format,
    old_environment,
    random_log,
    write_members,
)

KV = ("--state-machine", "kv")
CHOOSE = "to go on with the earlier data"
UNKNOWN = ("--state-machine", "nonesuch")


@pytest.fixture(scope="module")
def lone(old_source, tmp_path_factory):
    """Return the data of a single node with an unapplied tail, and what 0.1a makes of it."""
    folder, log = tmp_path_factory.mktemp("lone"), OldLog()
    log.wait(0)
    for number in range(300):
        value = random.Random(number).randbytes(5000 if number % 2 else 50)
        log.kv(f"key{number}", put={"key": b"k%d" % (number % 200), "value": value})
    members = [("1", 1, 100, 280, log.last)]
    return folder / "1", write_members(old_source, folder, "kv", log, members, {1: "127.0.0.1:1"})


@pytest.fixture
def cluster(lone):
    """A stopped node with the data of 0.1a."""
    with Cluster(1, *KV) as cluster:
        shutil.copytree(lone[0], cluster[1].data_dir)
        yield cluster


def old_release_opens(old_source, data_dir):
    job = json.dumps({"data_dir": str(data_dir)})
    command = [sys.executable, "-P", "-m", "raftd.offline", "check"]
    ran = subprocess.run(
        command,
        input=job,
        env=old_environment(old_source),
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 0 or "says format 2" in ran.stdout, ran.stdout + ran.stderr
    return ran.returncode == 0


def die_at(node, place):
    node.variables = {failpoints.VARIABLE: place}
    node.start()
    assert node.wait() == -signal.SIGKILL, node.last_lines()
    node.variables = {}


STEPS = [
    ("migrate.copy:1", True),
    ("migrate.copy:4", True),
    ("migrate.built", True),
    ("migrate.committed", False),
    ("migrate.moved:1", False),
    ("migrate.moved:1", False),
    ("migrate.moved:1", False),
    ("migrate.moved:1", False),
    ("migrate.removed", False),
    ("migrate.replay", False),
]
"""Places in the order in which restarts reach them, and whether 0.1a can still be started."""


def test_a_migration_survives_a_kill_at_each_step(cluster, lone):
    assert {place.partition(":")[0] for place, _ in STEPS} == failpoints.MIGRATION.keys()
    node = cluster[1]
    # To compare a token, the check opens the database.
    with closing(RocksStore.open(node.data_dir)) as kv:
        check_token(kv, "blue")
    check = ["--check-config", "--id=1", *node.arguments]
    check += [f"--data-dir={node.data_dir}", f"--admin-socket={node.socket}"]
    for place, is_unchanged in STEPS:
        die_at(node, place)
        # The harness reaps late, and the check would take the zombie for a running node.
        (node.data_dir / "LOCK").write_text("")
        ran = CliRunner().invoke(main, [*check, "--cluster-token=blue"])
        assert ran.exit_code == 0, ran.output
        assert "no state machine" in CliRunner().invoke(main, [*check, *UNKNOWN]).output
        if is_unchanged:
            ran = CliRunner().invoke(main, [*check, "--cluster-token=red"])
            assert "another --cluster-token" in ran.output, place
    cluster.start()
    assert_serves(node, lone[1])
    assert not (node.data_dir / MIGRATION_DIR).exists()


@pytest.mark.long
@pytest.mark.parametrize("step", range(len(STEPS)))
def test_after_a_kill_the_old_release_opens_the_data_or_refuses_its_format(
    cluster, lone, old_source, step
):
    node = cluster[1]
    for place, _ in STEPS[: step + 1]:
        die_at(node, place)
    side = json.loads((node.data_dir / "identity.json").read_bytes())
    assert side["format"] == (1 if STEPS[step][1] else 2)
    if (node.data_dir / "db").exists():
        assert old_release_opens(old_source, node.data_dir) == STEPS[step][1]
    cluster.start()
    assert_serves(node, lone[1])


def test_a_full_disk_leaves_the_old_data(lone, old_source):
    with Cluster(1, *KV) as cluster:
        node = cluster[1]
        node.data_dir.mkdir()

        def mount(*options):
            command = ["mount", "-t", "tmpfs", "-o", ",".join(options), "tmpfs", node.data_dir]
            return subprocess.run(command, capture_output=True, check=False).returncode == 0

        if not mount("size=500m", "mode=0700"):
            pytest.skip("mounting is not allowed")
        try:
            shutil.copytree(lone[0], node.data_dir, dirs_exist_ok=True)
            RocksStore.open(node.data_dir).close()  # The WAL becomes tables.
            for free in (100, 300, 900, 2000):
                used = shutil.disk_usage(node.data_dir).used
                assert mount("remount", f"size={used + free * 1024}")
                node.start()
                assert node.wait() != 0
                assert "damaged" not in node.last_lines(3)
                assert not (node.data_dir / MIGRATION_DIR).exists()
            assert "it is unchanged; the converted copy needs about" in node.last_lines(3)
            assert mount("remount", "size=500m")
            assert old_release_opens(old_source, node.data_dir)
            cluster.start()
            assert_serves(node, lone[1])
        finally:
            node.kill()
            subprocess.run(["umount", "-l", node.data_dir], check=True)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--state-machine", "log"], "--state-machine kv"),
        (["--max-cluster-version", "1"], "without --max-cluster-version"),
    ],
)
def test_a_start_that_is_refused_migrates_nothing(lone, options, words):
    with Cluster(1, *options) as cluster:
        node = cluster[1]
        shutil.copytree(lone[0], node.data_dir)
        node.start("--check-config")
        assert node.wait() == 2
        assert words in node.last_lines(1)
        node.start()
        assert node.wait() != 0
        assert words in node.last_lines(1)
        assert is_earlier(node.data_dir)


def test_damaged_old_data_is_not_migrated(lone, tmp_path):
    data_dir = shutil.copytree(lone[0], tmp_path / "1")
    with closing(RocksStore.open(data_dir)) as kv:
        batch = kv.new_batch()
        batch.delete(ColumnFamily.STATE, b"\x00v" + (2).to_bytes(8))
        kv.write(batch)
    with pytest.raises(CorruptionError, match="value of revision 2 is missing"):
        directory.open_store_blocking(data_dir, lambda _: None, lambda _: None)
    assert is_earlier(data_dir)
    assert not (data_dir / MIGRATION_DIR).exists()


@pytest.mark.parametrize(
    ("file", "contents"),
    [("identity.json", "{"), ("identity.json", None), ("db.migration/identity.json", None)],
)
def test_a_lost_identity_file_between_the_two_moves_costs_no_database(
    cluster, lone, file, contents
):
    node = cluster[1]
    die_at(node, "migrate.moved:3")
    lost = node.data_dir / file
    identity = lost.read_bytes()
    lost.unlink()
    if contents is not None:
        lost.write_text(contents)
    before = files(node.data_dir / "db.migration")
    advice = "replace it with a copy of the other"
    node.start()
    assert node.wait() == 4
    assert advice in node.last_lines()
    (node.data_dir / "LOCK").write_text("")
    node.start("--check-config")
    assert node.wait() != 0
    assert advice in node.last_lines(2)
    assert advice in str(raftctl("offline", "check", "--data-dir", node.data_dir, expect=9))
    with pytest.raises(DataDirError, match="holds a store already"):
        RocksStore.create(node.data_dir)
    assert files(node.data_dir / "db.migration") == before
    lost.write_bytes(identity)
    cluster.start()
    assert_serves(node, lone[1])


@pytest.mark.parametrize("is_unfinished", [False, True])
def test_a_database_created_between_the_two_moves_does_not_cost_the_older_one(
    cluster, lone, is_unfinished
):
    """An earlier release bootstraps in such a directory if it has no identity file."""
    node, folder = cluster[1], cluster[1].data_dir / MIGRATION_DIR
    die_at(node, "migrate.moved:3")
    shutil.copytree(lone[0] / "db", node.data_dir / "db")
    (node.data_dir / "identity.json").unlink()
    if is_unfinished:
        (node.data_dir / "initializing.json").write_text("{}")
    before = files(folder)
    for _ in range(2):  # Also when only half of the advice was followed.
        node.start()
        assert node.wait() == 4
        assert CHOOSE in node.last_lines(2)
        assert files(folder) == before
        shutil.copy(folder / "identity.json", node.data_dir)
    shutil.move(node.data_dir / "db", cluster.folder / "later")
    cluster.start()
    assert_serves(node, lone[1])


@pytest.mark.parametrize(
    ("place", "lost"),
    [
        ("committed", "db.migration/db/CURRENT"),
        ("moved:2", "db.migration/db"),
        ("moved:3", "db.migration/db/CURRENT"),
        ("moved:3", "db.migration/db"),
        ("moved:4", "db"),
    ],
)
def test_a_lost_converted_database_is_built_again(cluster, lone, place, lost):
    node = cluster[1]
    die_at(node, f"migrate.{place}")
    (node.data_dir / lost).rename(cluster.folder / "lost")
    cluster.start()
    assert_serves(node, lone[1])
    assert not (node.data_dir / MIGRATION_DIR).exists()


@pytest.mark.parametrize("place", ["committed", "moved:2"])
def test_damage_to_the_old_database_after_the_commit_does_not_matter(cluster, lone, place):
    node = cluster[1]
    die_at(node, f"migrate.{place}")
    (node.data_dir / "db/CURRENT").write_bytes(b"")
    cluster.start()
    assert_serves(node, lone[1])


@pytest.mark.parametrize("choice", ["db", MIGRATION_DIR])
def test_the_operator_chooses_if_a_backup_was_put_back_between_the_two_moves(cluster, lone, choice):
    node, folder = cluster[1], cluster[1].data_dir / MIGRATION_DIR
    die_at(node, "migrate.moved:3")
    # With its bounds.json too, the earlier data would have to be salvaged.
    without_bounds = shutil.ignore_patterns("bounds.json")
    shutil.copytree(lone[0], node.data_dir, ignore=without_bounds, dirs_exist_ok=True)
    before = files(folder)
    node.start()
    assert node.wait() == 4
    assert CHOOSE in node.last_lines(2)
    assert files(folder) == before
    if choice == "db":
        shutil.move(folder, cluster.folder / "kept")
    else:
        shutil.move(node.data_dir / "db", cluster.folder / "kept")
        shutil.copy(folder / "identity.json", node.data_dir)
    cluster.start()
    assert_serves(node, lone[1])


def test_the_old_database_can_replace_a_converted_one_that_has_lost_its_file_current(cluster, lone):
    node = cluster[1]
    die_at(node, "migrate.moved:4")
    (node.data_dir / "db/CURRENT").unlink()
    node.start()
    assert node.wait() == 4
    assert CHOOSE in node.last_lines(2)
    shutil.move(node.data_dir / "db", cluster.folder / "kept")
    cluster.start()
    assert_serves(node, lone[1])


def contents(folder):
    return {file.name: file.read_bytes() for file in folder.iterdir()}


def kept_folders(node):
    return sorted(node.data_dir.glob(f"{MIGRATION_DIR}*"))


def test_only_the_process_that_converted_it_deletes_the_old_database(cluster, lone):
    node = cluster[1]
    die_at(node, "migrate.removed")
    cluster.start()
    assert not kept_folders(node)
    node.kill()
    for count in (1, 2):  # The second time after a rollback.
        shutil.rmtree(node.data_dir / "db")
        shutil.copytree(lone[0], node.data_dir, dirs_exist_ok=True)
        die_at(node, "migrate.committed")
        old = contents(node.data_dir / "db")
        cluster.start()
        assert_serves(node, lone[1])
        node.kill()
        assert len(kept := kept_folders(node)) == count
        assert contents(kept[-1] / "replaced") == old
        assert str(kept[-1]) in node.last_lines(200)


@pytest.mark.parametrize(
    ("moves", "only_copy", "changed"),
    [(4, "replaced", ()), (4, "replaced", ("identity.json",)), (2, "db", ("identity.json",))],
)
def test_another_database_does_not_cost_the_last_copy(lone, moves, only_copy, changed):
    with running_cluster(1, *KV) as other, Cluster(1, *KV) as cluster:
        node = cluster[1]
        other[1].kill()
        shutil.copytree(lone[0], node.data_dir)
        die_at(node, f"migrate.moved:{moves}")
        before = contents(node.data_dir / MIGRATION_DIR / only_copy)
        shutil.rmtree(node.data_dir / "db")
        for name in ("db", *changed):
            (other[1].data_dir / name).rename(node.data_dir / name)
        directory.open_store_blocking(node.data_dir, lambda _: None, lambda _: None).close()
        (kept,) = kept_folders(node)
        assert kept.name != MIGRATION_DIR
        assert contents(kept / only_copy) == before


def test_a_failure_to_delete_the_old_database_needs_no_operator(cluster, lone, monkeypatch):
    def remove_only_the_identity(folder, ignore_errors=False):
        if not ignore_errors:
            (folder / "identity.json").unlink()
            raise OSError(errno.EIO, "Input/output error")

    node = cluster[1]
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", remove_only_the_identity)
        directory.open_store_blocking(node.data_dir, lambda _: None, lambda _: None).close()
    cluster.start()
    assert_serves(node, lone[1])
    assert [folder.name for folder in kept_folders(node)] == [f"{MIGRATION_DIR}.kept-1"]


def test_a_start_that_fails_names_the_kept_database_which_can_be_put_back(cluster, lone):
    node = cluster[1]
    die_at(node, "migrate.moved:4")
    for table in node.data_dir.glob("db/*.sst"):
        table.unlink()
    node.start()
    assert node.wait() == 9
    (kept,) = kept_folders(node)
    assert str(kept) in node.last_lines()
    shutil.move(node.data_dir / "db", cluster.folder / "damaged")
    shutil.copytree(kept / "replaced", node.data_dir / "db")
    cluster.start()
    assert_serves(node, lone[1])


def test_waiting_for_the_directory_does_not_repeat_the_warning(lone, tmp_path):
    data_dir = shutil.copytree(lone[0], tmp_path / "1")
    (data_dir / f"{MIGRATION_DIR}.kept-1").mkdir()
    log = Mock()
    with closing(RocksStore.open(data_dir)), pytest.raises(LockedError):
        asyncio.run(directory.open_store(data_dir, lambda _: None, log))
    assert not log.warning.called


def test_an_old_database_that_cannot_be_deleted_at_all_is_kept(lone, tmp_path, monkeypatch):
    def unlink(path, *, missing_ok=False, unlink=Path.unlink):
        if path.parent.name == "replaced":
            raise OSError(errno.EIO, "Input/output error")
        unlink(path, missing_ok=missing_ok)

    data_dir = shutil.copytree(lone[0], tmp_path / "1")
    monkeypatch.setattr(Path, "unlink", unlink)
    log, kept = Mock(), data_dir / f"{MIGRATION_DIR}.kept-1"
    asyncio.run(directory.open_store(data_dir, lambda _: None, log)).close()
    assert (kept / "replaced/CURRENT").exists()
    assert log.warning.call_args.kwargs["folder"] == str(kept)
    assert not is_earlier(data_dir)


def test_the_remains_of_an_uncommitted_copy_are_not_kept(cluster, lone, monkeypatch):
    def remove_only_the_bounds(folder, ignore_errors):
        (folder / "bounds.json").unlink()

    node = cluster[1]
    die_at(node, "migrate.built")
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", remove_only_the_bounds)
        switch.discard(node.data_dir)
    cluster.start()
    assert_serves(node, lone[1])
    assert not kept_folders(node)


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_bind_mount_is_named_and_refused_before_the_commit(cluster, lone, is_committed):
    node, db = cluster[1], cluster[1].data_dir / "db"
    if is_committed:  # As by an earlier release.
        die_at(node, "migrate.committed")
    if subprocess.run(["mount", "--bind", db, db], capture_output=True, check=False).returncode:
        pytest.skip("mounting is not allowed")
    try:
        node.start()
        assert node.wait() != 0
        assert "a mount point" in node.last_lines(2)
    finally:
        subprocess.run(["umount", "-l", db], check=True)
    side = json.loads((node.data_dir / "identity.json").read_bytes())
    assert side["format"] == (2 if is_committed else 1)
    cluster.start()
    assert_serves(node, lone[1])


def test_an_empty_folder_between_the_two_moves_is_replaced(cluster, lone):
    node = cluster[1]
    die_at(node, "migrate.moved:3")
    (node.data_dir / "db").mkdir()
    cluster.start()
    assert_serves(node, lone[1])


@pytest.mark.parametrize("moves", [1, 2, 4])
def test_a_refused_start_keeps_the_last_copy_of_the_identity_file(cluster, lone, moves):
    node = cluster[1]
    die_at(node, f"migrate.moved:{moves}")
    (node.data_dir / "identity.json").unlink()
    node.start()
    assert node.wait() != 0
    shutil.copy(node.data_dir / MIGRATION_DIR / "identity.json", node.data_dir)
    cluster.start()
    assert_serves(node, lone[1])


def test_a_converted_copy_is_kept_if_the_old_database_is_gone(cluster):
    node = cluster[1]
    die_at(node, "migrate.built")
    shutil.rmtree(node.data_dir / "db")
    node.start()
    assert node.wait() == 9
    assert (node.data_dir / "db.migration/db/CURRENT").exists()


@pytest.mark.long
def test_the_remains_of_a_migration_do_not_replace_other_data(cluster):
    node = cluster[1]
    die_at(node, "migrate.committed")
    shutil.rmtree(node.data_dir / "db")
    for file in node.data_dir.glob("*.json"):
        file.unlink()
    cluster.start()
    with node.client(30) as client:
        client.kv.put("new", "cluster")
        node.kill()
        cluster.start()
        assert [pair.key for pair in client.kv.range()] == [b"new"]
    assert not (node.data_dir / MIGRATION_DIR).exists()


def test_a_later_format_is_refused_untouched():
    with Cluster(1, *KV) as cluster:
        node = cluster[1]
        before = later_format(node.data_dir)
        node.start()
        assert node.wait() != 0
        assert "says format 99" in node.last_lines(3)
        assert "damaged" not in node.last_lines()
        embedded = raftd.Node(1, {1: node.address}, data_dir=node.data_dir, state_machine="kv")
        with pytest.raises(LaterFormat):
            asyncio.run(embedded.start())
        assert files(node.data_dir) == before


def test_an_embedded_node_migrates_its_own_machine_and_can_be_cancelled(old_source, tmp_path, rng):
    log, peers = random_log(rng, "tally", 200, move_members=False), {1: f"127.0.0.1:{free_port()}"}
    old = write_members(old_source, tmp_path, "tally", log, [("1", 1, 2, 120, log.last)], peers)

    def node():
        return raftd.Node(1, peers, data_dir=tmp_path / "1", state_machine=Tally())

    async def main():
        starting = asyncio.create_task(node().start())
        while not (tmp_path / "1" / MIGRATION_DIR).exists():
            assert not starting.done()
            await asyncio.sleep(0)
        starting.cancel()
        await asyncio.wait([starting])
        assert is_earlier(tmp_path / "1")
        async with node() as running:
            assert await running.query(b"", timeout=30) == old["state"]
            assert int((await running.propose(b"x", timeout=30)).split()[2][:-1]) >= old["time_ms"]

    asyncio.run(main())


def test_members_at_different_positions_form_one_cluster(old_source, rng):
    """Nodes 1 and 2 have tails, 3 and 4 need a snapshot, and 5 was never started."""
    log = random_log(rng, "kv", 300, move_members=False)
    with Cluster(5, *KV) as cluster:
        peers = {node.id: node.address for node in cluster.nodes.values()}
        members = [
            ("1", 1, 150, 290, log.last),
            ("2", 2, 2, 200, log.last),
            ("3", 3, 2, 30, 40),
            ("4", 4, 2, 100, 120),
        ]
        old = write_members(
            old_source, cluster.folder, "kv", log, members, peers, cluster_id_of(peers, "")
        )
        # Without 2 only node 1 can win, and it commits nothing until two others have a snapshot.
        cluster.start(1, 3, 4)
        cluster.start(2)
        cluster.catch_up()
        with cluster.client(1, timeout=30) as client:
            client.transfer_leader(2)
        cluster[5].start("--bootstrap", "new")
        wait_for("node 5 to answer", lambda: cluster[5].status() is not None)
        cluster.catch_up()
        for node in cluster.running():
            assert_serves(node, old)
        with cluster.client(timeout=30) as client:
            assert client.kv.put("new", "value").revision == old["revision"] + 1
            assert client.verify().ok
        for node in cluster.running():
            assert "data differs" not in node.log_path.read_text()
            assert (node.status().first_index == 2) == (node.id in (2, 5))
            assert json.loads((node.data_dir / "identity.json").read_bytes())["format"] == 4


@pytest.mark.long
def test_nodes_that_are_upgraded_one_by_one_end_up_equal(old_source):
    """The old majority goes on without the first upgraded node, which gets its entries later."""
    old = {"PYTHONPATH": old_environment(old_source)["PYTHONPATH"]}

    def old_raftctl(node, *arguments):
        command = [sys.executable, "-P", "-m", "raftctl", "-s", node.socket, "--timeout", "30s"]
        subprocess.run([*command, *arguments], env=old_environment(old_source), check=True)

    with Cluster(3, *KV) as cluster:
        for node in cluster.nodes.values():
            node.variables = old
            node.start()
        old_raftctl(cluster[3], "wait", "leader")
        old_raftctl(cluster[3], "kv", "put", "before", "1")
        for node in (cluster[3], cluster[2], cluster[1]):
            node.kill()
            node.variables = {}
            node.start()
            wait_for("the migration", lambda node=node: node.status() is not None)
            if node.id == 3:
                applied = node.status().applied
                old_raftctl(cluster[1], "kv", "cas", "seat", "ann", "--absent", "--key", "once")
                old_raftctl(cluster[1], "kv", "del", "before")
                assert (node.status().applied, node.status().leader) == (applied, 0)
            elif node.id == 2:
                with node.client(30) as client:
                    assert client.kv.put("after", "2").revision == 4
        cluster.catch_up()
        for node in cluster.running():
            with node.client(30) as client:
                assert [pair.key for pair in client.kv.range()] == [b"after", b"seat"]
                assert client.verify().ok


_MIGRATE = """
import os, sys
from pathlib import Path
from raftd.legacy.directory import open_store_blocking
from tests.bench.machine import peak_rss_mb
open_store_blocking(Path(sys.argv[1]), lambda _: None, lambda _: None).close()
print(round(peak_rss_mb(os.getpid())))
"""


@pytest.mark.long
def test_memory_does_not_grow_with_the_data(old_source, tmp_path):
    peak_mb = {}
    for count in (50_000, 200_000):
        log, folder = OldLog(), tmp_path / str(count)
        log.control(set_settings={"history_count": 0, "history_bytes": 0, "sessions_max": count})
        for number in range(count):
            value = random.randbytes(20_000 if number % 100 == 0 else 300)
            log.kv(f"key{number}", put={"key": b"k%d" % (number * 7919 % count), "value": value})
        members = [("1", 1, 2, log.last, log.last)]
        write_members(old_source, folder, "kv", log, members, report=False)
        command = [sys.executable, "-c", _MIGRATE, folder / "1"]
        peak_mb[count] = int(subprocess.check_output(command, env=environment()))
    assert peak_mb[200_000] < 1.3 * peak_mb[50_000], peak_mb
