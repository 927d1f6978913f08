"""``raftctl repair`` gives an outvoted member the majority's state, and keeps its former one."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftd import failpoints
from raftwire import AdminError, Code, kv
from tests.daemon.soundness.incident import (
    Incident,
    is_withheld,
    logged,
    reasons,
    saved,
    value_in,
    wait_for_dispute,
    wait_for_ticks,
)
from tests.harness import faulty
from tests.harness.ctl import on, raftctl, run_ctl
from tests.harness.processes import DEADLINE, environment, wait_for
from tests.harness.remote import TlsCluster


@pytest.fixture
def cluster():
    """Node 3 is outvoted."""
    with Incident() as made:
        made.start()
        made.lead(1)
        made.outvote(3)
        yield made


def repair(node, expect=0):
    return raftctl("repair", "--yes", node=node, expect=expect)


def test_a_repair_shows_its_plan_keeps_the_former_state_and_can_be_repeated(cluster):
    node, before = cluster[3], cluster[3].status()
    plan = raftctl("repair", "--dry-run", node=node)
    assert (plan["node"], plan["majority"], plan["source"]) == (3, [1, 2], 2)
    shown = on(node, "repair", "--dry-run").out
    assert all(words in shown for words in ("node 3 is outvoted", plan["backup"], "of node 2"))
    assert "--yes" in on(node, "repair").err
    elsewhere = on(cluster[1], "repair", "--yes").out
    assert "nothing to do: node 1 is not outvoted\nnode 3 is outvoted" in elsewhere
    assert "one node" in run_ctl("-s", str(node.socket), "-s", str(cluster[1].socket), "repair").err
    assert not saved(node)
    (node.data_dir / "saved").touch()
    assert "cannot be saved" in repair(node, expect=4)["message"]
    (node.data_dir / "saved").unlink()
    assert is_withheld(node)

    ran = on(node, "repair", "--yes")
    assert ran.code == 0, ran.err
    assert "node 3 has the majority's state, and serves" in ran.out
    with node.client(DEADLINE) as client:
        assert client.kv.get("balance", consistency="stale").value == b"right"
    after = node.status()
    assert (after.term, after.first_index) == (before.term, before.first_index)
    assert after.config == before.config
    cluster.check_sound(balance="right")
    assert cluster.probes(3) == {200}
    assert repair(node)["unchanged"]
    assert saved(node) == [Path(plan["backup"])]
    assert value_in(plan["backup"]) == faulty.WRONG

    cluster.lead(3)
    cluster.put("balance", "later", on=3)
    cluster.check_sound(balance="later")


@pytest.mark.long
def test_each_incident_keeps_its_own_backup_and_a_repair_survives_a_restart(cluster):
    for number in range(3):
        with cluster[3].client(DEADLINE) as client:
            assert client.repair().node == 3
        cluster.restart(3)
        cluster.check_sound(balance="right")
        assert len(saved(cluster[3])) == number + 1
        cluster.lead(3)
        cluster.outvote(3)


@pytest.mark.long
@pytest.mark.parametrize(
    "place", [*failpoints.REPAIR, "snapshot.chunk", "snapshot.received", "snapshot.staged"]
)
def test_a_repair_can_be_repeated_after_a_crash(cluster, place):
    node = cluster[3]
    node.variables[failpoints.VARIABLE] = f"{place}:1"
    cluster.restart(3)
    cluster.settle()
    # A client that knows a sound member must not take its answer for success.
    with cluster.client(3, 1, timeout=DEADLINE) as client, pytest.raises(AdminError):
        client.repair()
    assert node.wait() == -signal.SIGKILL
    del node.variables[failpoints.VARIABLE]
    cluster.put("meanwhile")
    cluster.restart(3)
    assert is_withheld(node) or place == "repair.switched"
    cluster.settle()
    repair(node)
    cluster.check_sound(balance="right", meanwhile="right")
    assert [value_in(backup) for backup in saved(node)] == [faulty.WRONG]


@pytest.mark.long
def test_a_cause_that_persists_outvotes_it_again(cluster):
    raftctl("snapshot", "create", node=cluster[2])  # So the next put is applied again.
    faulty.go_wrong(cluster[3])
    cluster.put("again")
    with cluster.client(3, 1, timeout=DEADLINE) as client, pytest.raises(AdminError) as failed:
        client.repair()
    assert failed.value.code == Code.OUTVOTED
    assert "the cause is still there" in failed.value.hint
    assert is_withheld(cluster[3])
    faulty.go_right(cluster[3])
    repair(cluster[3])
    cluster.check_sound(balance="right", again="right")
    assert faulty.WRONG in [value_in(backup) for backup in saved(cluster[3])]


@pytest.mark.long
def test_an_entry_that_always_goes_wrong_there_is_not_applied_again():
    with Incident() as cluster:
        cluster.start()
        cluster.lead(1)
        for node_id in (1, 2):
            raftctl("snapshot", "create", node=cluster[node_id])
        cluster.outvote(3)
        faulty.go_wrong(cluster[3], b"balance")
        repair(cluster[3])
        cluster.check_sound(balance="right")


@pytest.mark.long
def test_a_watch_gets_no_change_of_the_former_state():
    def watched():
        with cluster[3].client(DEADLINE) as client:
            start = client.kv.get("balance").mod_revision
            return next(client.kv.watch("balance", start_revision=start)).kv.value

    with Incident() as cluster:
        cluster.start_in_dispute()
        assert watched() == faulty.WRONG
        cluster.start(2)
        faulty.wait_until_outvoted(cluster[3])
        repair(cluster[3])
        assert watched() == b"right"


@pytest.mark.long
def test_without_a_majority_for_one_state_it_is_refused(cluster):
    cluster[2].kill()
    wait_for("node 3 to miss node 2", lambda: "node 2" in reasons(cluster[3]))
    error = repair(cluster[3], expect=5)
    assert (error["code"], error["outcome"]) == ("NO_QUORUM", "not_applied")
    assert not saved(cluster[3])
    cluster.start(2)
    repair(cluster[3])
    cluster.check_sound(balance="right")


@pytest.mark.long
def test_it_is_refused_once_the_majority_has_split():
    with Incident(suspects=(2, 3)) as cluster:
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        cluster.spoil(2, key="other")
        wait_for_dispute(cluster[2])
        wait_for("a refusal", lambda: on(cluster[3], "repair", "--dry-run").code == 5)
        assert "not a majority with one state" in repair(cluster[3], expect=5)["message"]
        assert not saved(cluster[3])


@pytest.mark.long
def test_it_needs_no_log_and_follows_a_change_of_the_members(cluster):
    raftctl("snapshot", "create", node=cluster[2])
    node = cluster.join(4, 1)
    raftctl("member", "add", 4, node.address, node=cluster[1])
    cluster.put("later")
    cluster.catch_up()
    cluster.compact(1, 2, 3)
    repair(cluster[3])
    cluster.check_sound(balance="right", later="right")


@pytest.mark.long
def test_an_administrator_repairs_it_from_another_host():
    with TlsCluster(3, "--state-machine", "kv") as cluster:
        faulty.prepare(cluster[3])
        faulty.go_wrong(cluster[3])
        cluster.start()
        remote = cluster.by("tls")
        raftctl(*remote.flags(1), "kv", "put", "balance", "right")
        faulty.wait_until_outvoted(cluster[3])
        assert raftctl(*remote.flags(3), "repair", "--yes")["node"] == 3
        with cluster[3].client(DEADLINE) as client:
            assert client.kv.get("balance").value == b"right"


@pytest.mark.long
def test_an_outvoted_learner_and_two_of_five_voters_are_repaired():
    with Incident(6, suspects=(4, 5, 6)) as cluster:
        cluster.start()
        cluster.lead(1)
        raftctl("member", "demote", 6, "--yes", node=cluster[1])
        cluster.spoil(4, 5, 6)
        for node_id in (4, 5, 6):
            faulty.wait_until_outvoted(cluster[node_id])
        command = [sys.executable, "-m", "raftctl", "repair", "--yes", "-s"]
        at_once = [
            subprocess.Popen([*command, cluster[node_id].socket], env=environment())
            for node_id in (4, 4, 5, 6)
        ]
        assert [each.wait(4 * DEADLINE) for each in at_once] == [0] * 4
        cluster.check_sound(balance="right")


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_large_repair_goes_on_when_its_client_leaves_and_disturbs_no_writer():
    with Incident(3, "--compact-entries", "50", "--compact-trailing", "50") as cluster:
        cluster.start()
        cluster.lead(1)
        with cluster[1].client(DEADLINE) as client:
            for start in range(0, 200_000, 500):
                client.kv.txn(success=[kv.put(f"k{start + n}", bytes(500)) for n in range(500)])
            cluster.outvote(3)
            command = [sys.executable, "-m", "raftctl", "-s", cluster[3].socket, "repair", "--yes"]
            with subprocess.Popen(command, env=environment()) as interrupted:
                wait_for("the backup", lambda: bool(saved(cluster[3])), 4 * DEADLINE)
                interrupted.kill()
            term, count = cluster[1].status().term, 0

            def is_repaired():
                nonlocal count
                for _ in range(20):
                    count += 1
                    client.kv.put("count", str(count))
                return logged(cluster[3], "repaired") > 0

            client.retries = False
            wait_for("the repair", is_repaired, 15 * DEADLINE)
        assert cluster[1].status().term == term
        cluster.check_sound(balance="right", count=str(count))
        with cluster[3].client(DEADLINE) as client:
            assert client.kv.count("k") == 200_000


DELAYS_REPORTS_OF_REPAIR = """
from raftd.duties.witnesses import Witnesses

def testify(self, peer_id, testify=Witnesses.testify):
    testimony = testify(self, peer_id)
    self.once_outvoted = testimony.outvoted_at or getattr(self, "once_outvoted", 0)
    testimony.outvoted_at = self.once_outvoted
    return testimony

Witnesses.testify = testify
"""


@pytest.mark.long
def test_verify_knows_of_a_repair_before_the_next_report():
    with Incident() as cluster:
        cluster[3].customize(DELAYS_REPORTS_OF_REPAIR)
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        repair(cluster[3])
        raftctl("verify", node=cluster[3])


@pytest.mark.long
def test_the_others_know_of_a_repair_when_it_returns():
    with Incident() as cluster:
        cluster.start()
        for _ in range(3):
            cluster.lead(1)
            cluster.outvote(3)
            with cluster[3].client(DEADLINE) as client:
                client.repair()
                client.transfer_leader(3)
            assert cluster.settle() == 3


@pytest.mark.long
def test_its_refusal_names_the_remedy_if_the_majority_is_one_member_and_its_copy(cluster):
    cluster[2].kill()
    cluster.go_on_without_the_log(1, 3)
    cluster[2].start()
    cluster.put("later")
    cluster.catch_up()
    assert "snapshot" in repair(cluster[3], expect=5)["hint"]
    # The steps of raftctl-repair(1).
    raftctl("snapshot", "save", "--force", cluster.folder / "outvoted", node=cluster[3])
    raftctl("member", "replace", 3, f"4={cluster.join(4, 1).address}", "--yes", node=cluster[1])
    cluster[3].kill()
    cluster.check_sound(balance="right")


@pytest.mark.long
def test_it_waits_for_the_snapshot_by_which_the_member_catches_up():
    with Incident(3, "--snapshot-rate", "128KiB") as cluster:
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        cluster[3].terminate()  # As if to remove the cause.
        for number in range(6):  # The transfer outlasts all attempts of a repair.
            cluster.put(f"large{number}", os.urandom(100_000))
        cluster.go_on_without_the_log(1, 2)
        cluster[3].start()
        wait_for("the transfer", lambda: any((cluster[3].data_dir / "snapshots").glob("*.part")))
        backup = repair(cluster[3])["backup"]
        cluster.check_sound(balance="right")
        assert value_in(backup) == faulty.WRONG


@pytest.mark.long
@pytest.mark.parametrize("sender", ["leader", "source"])
def test_a_transfer_whose_sender_hangs_does_not_hold_it_up(sender):
    with Incident(5, "--snapshot-rate", "128KiB") as cluster:
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        if sender == "leader":
            cluster[3].terminate()
        for number in range(2):
            cluster.put(f"large{number}", os.urandom(100_000))
        if sender == "leader":
            cluster.go_on_without_the_log(1)  # The next leader has the entries.
            cluster.restart(3)
        with ThreadPoolExecutor() as pool, cluster[3].client(DEADLINE) as client:
            running = pool.submit(client.repair, timeout=DEADLINE)
            folder = cluster[3].data_dir / "snapshots"
            wait_for("the transfer", lambda: any(folder.glob("*.part")))
            cluster[1 if sender == "leader" else 2].signal(signal.SIGSTOP)
            assert running.result().node == 3
            assert client.kv.get("balance").value == b"right"


SNAPSHOTS_WAIT = """
import asyncio, pathlib
from raftd.snapshot.make import SnapshotMaker

async def fresh(self, *arguments, fresh=SnapshotMaker.fresh):
    self._node.log.warning("snapshot wanted")
    return await fresh(self, *arguments)

async def make(self, make=SnapshotMaker._make):
    while pathlib.Path({0!r}).exists():
        await asyncio.sleep(0.05)
    return await make(self)

SnapshotMaker.fresh, SnapshotMaker._make = fresh, make
"""


@contextmanager
def slow_snapshots(folder):
    """Node 3 is outvoted. A node finishes no snapshot while ``folder`` has a file of its id."""
    with ThreadPoolExecutor() as pool, Incident() as cluster:
        for node in cluster.nodes.values():
            node.customize(SNAPSHOTS_WAIT.format(str(folder / str(node.id))))
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        yield cluster, pool


@pytest.mark.long
def test_a_backup_of_the_state_that_it_replaces_gets_an_answer(short_dir):
    with slow_snapshots(short_dir) as (cluster, pool), cluster[3].client(DEADLINE) as client:
        (short_dir / "2").touch()
        running = pool.submit(client.repair)
        wait_for("the saved state", lambda: logged(cluster[3], "state saved"))
        (short_dir / "3").touch()
        backup = pool.submit(client.snapshot_save, len, force=True)
        wait_for("the backup to begin", lambda: logged(cluster[3], "snapshot wanted") == 2)
        (short_dir / "2").unlink()
        assert running.result(DEADLINE).node == 3
        assert "`saved`" in backup.exception(DEADLINE).hint


THREAD_WAITS = """
import pathlib, time
from raftd.snapshot import files

def hit(name, flag=pathlib.Path({flag!r})):
    if name == {point!r} and flag.exists():
        held = flag.rename(flag.with_name("held"))
        while held.exists():
            time.sleep(0.05)

files.hit = hit
"""


@pytest.mark.long
@pytest.mark.parametrize("point", ["snapshot.rename", "snapshot.renamed"])
def test_a_file_that_is_just_being_completed_does_not_outlive_its_state(point, short_dir):
    with slow_snapshots(short_dir) as (cluster, pool):
        node = cluster[3]
        node.terminate()
        node.customize(THREAD_WAITS.format(flag=str(short_dir / "hold"), point=point))
        cluster.start()
        (short_dir / "2").touch()
        with node.client(DEADLINE) as client:
            running = pool.submit(client.repair)
            wait_for("the saved state", lambda: logged(node, "state saved"))
            (short_dir / "hold").touch()
            pool.submit(client.snapshot_save, len, force=True)
            wait_for("the backup's last step", (short_dir / "held").exists)
            (short_dir / "2").unlink()
            assert running.result(DEADLINE).node == 3
        (short_dir / "held").unlink()
        node.terminate()
        assert [value_in(file) for file in (node.data_dir / "snapshots").iterdir()] == [b"right"]


@pytest.mark.long
def test_it_shares_the_saving_of_the_state_with_a_snapshot_of_the_leader(short_dir):
    with slow_snapshots(short_dir) as (cluster, pool):
        cluster[3].terminate()
        cluster.go_on_without_the_log(1, 2)
        (short_dir / "1").touch()
        (short_dir / "3").touch()
        cluster.restart(3)
        with cluster[3].client(DEADLINE) as client:
            running = pool.submit(client.repair)
            wait_for("the saving to begin", lambda: logged(cluster[3], "snapshot wanted"))
            (short_dir / "1").unlink()
            folder = cluster[3].data_dir / "snapshots"
            wait_for("the leader's snapshot", lambda: any(folder.glob("*.raftsnap")))
            wait_for_ticks(cluster[3], 5)
            (short_dir / "3").unlink()
            backup = running.result(DEADLINE).backup
        assert "cannot be saved" not in cluster[3].log_path.read_text()
        cluster.check_sound(balance="right")
        assert value_in(backup) == faulty.WRONG


@pytest.mark.long
def test_after_a_timeout_it_advises_repeating_the_command(short_dir):
    (hold := short_dir / "hold").touch()
    with Incident() as cluster:
        node = cluster[3]
        node.customize(SNAPSHOTS_WAIT.format(str(hold)))
        cluster.start()
        cluster.outvote(3)
        command = ("repair", "--yes", "--timeout", "1s")
        wait_for("the advice", lambda: "repeat the command to wait" in on(node, *command).err)
        hold.unlink()
        raftctl("repair", "--yes", node=node)
        cluster.check_sound(balance="right")


@pytest.mark.long
def test_a_state_that_cannot_be_moved_names_the_file_system_of_the_snapshots():
    with Incident() as cluster:
        cluster.start()
        cluster.outvote(3)
        (cluster[3].data_dir / "saved").touch()
        ran = on(cluster[3], "repair", "--yes")
        assert f"on the same file system as {cluster[3].data_dir / 'snapshots'}" in ran.err


SNAPSHOTS_ARE_DAMAGED = """
from raftd.snapshot.files import SnapshotFile

SnapshotFile.is_intact = lambda self: False
"""


@pytest.mark.long
def test_a_state_that_cannot_be_read_back_is_kept_and_blames_the_disk():
    with Incident() as cluster:
        node = cluster[3]
        node.customize(SNAPSHOTS_ARE_DAMAGED)
        cluster.start()
        cluster.outvote(3)
        assert "dmesg" in repair(node, expect=4)["hint"]
        assert is_withheld(node)
        assert not saved(node)


SWITCH_WAITS = """
import asyncio, pathlib
from raftd.snapshot.repair import Repair

async def save(self, save=Repair.save_if_different):
    await save(self)
    while not pathlib.Path({0!r}).exists():
        await asyncio.sleep(0.05)

Repair.save_if_different = save
"""


@pytest.mark.long
def test_a_backup_is_not_of_a_disputed_state_that_the_leader_has_replaced_meanwhile(short_dir):
    hold, held, backup = (short_dir / name for name in ("hold", "held", "backup"))
    with ThreadPoolExecutor() as pool, Incident() as cluster:
        node = cluster[3]
        node.customize(THREAD_WAITS.format(flag=str(hold), point="snapshot.rename"))
        node.customize(SWITCH_WAITS.format(str(held)))
        cluster.start_in_dispute()
        node.terminate()
        cluster.start(2)
        cluster.go_on_without_the_log(1, 2)
        for node_id in (1, 2, 3):  # The others forget the digests that would outvote it.
            cluster.restart(node_id)
        wait_for("the saved state", lambda: logged(node, "state saved"))
        hold.touch()
        running = pool.submit(raftctl, "snapshot", "save", "--stale", backup, node=node)
        cluster.catch_up()
        held.unlink()
        running.result(DEADLINE)
        assert value_in(backup) == b"right"
