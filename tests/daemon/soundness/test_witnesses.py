"""Only a majority of independent witnesses outvotes a member, and never a sound one."""

import signal

import pytest

from tests.daemon.soundness.incident import (
    Incident,
    is_withheld,
    logged,
    reasons,
    restore_all,
    saved,
    serves,
    value_in,
    wait_for_dispute,
    wait_for_ticks,
)
from tests.harness import faulty
from tests.harness.ctl import on, raftctl
from tests.harness.processes import DEADLINE, wait_for
from tests.harness.proxied import ProxiedCluster
from tests.releases import FOURTH
from tests.releases.upgrade.mixed import TODAY, Workload
from tests.torture.proxy import CUT, between

pytestmark = pytest.mark.long


def check_nobody_was_suspected(cluster):
    cluster.check_sound()
    for node in cluster.nodes.values():
        assert not logged(node, "outvoted") + logged(node, "data differs"), node.id


def test_a_dispute_contains_nobody_until_a_third_voter_decides_it(short_dir):
    with Incident() as cluster:
        cluster.start()
        cluster.lead(1)
        raftctl("snapshot", "save", short_dir / "night", node=cluster[3])
        cluster[2].kill()
        cluster.spoil(3)
        wait_for_dispute(cluster[1], cluster[3])
        for node in cluster.running():
            assert serves(node)
            assert cluster.probes(node.id) == {200}
            assert "start node 2" in raftctl("verify", node=node, expect=9)["hint"]
            raftctl("snapshot", "save", "--force", short_dir / "night", node=node, expect=4)
            ran = on(node, "snapshot", "save", str(short_dir / str(node.id)))
            assert "DIFFERS" in ran.out
        assert "no state has a majority" in on(cluster[1], "repair", "--yes").err
        cluster.restart(3)
        wait_for_dispute(cluster[3])
        cluster[2].start()
        faulty.wait_until_outvoted(cluster[3])
        raftctl("repair", "--yes", node=cluster[3])
        cluster.check_sound(balance="right")


def test_a_copy_of_a_wrong_state_does_not_outvote_the_last_sound_member():
    with Incident() as cluster:
        cluster.start_in_dispute(leader=3)
        cluster.go_on_without_the_log(3, 1)
        # Now the quorum needs node 2, and only a snapshot of node 3 can bring it back.
        cluster[1].kill()
        cluster[2].start()
        wait_for("node 2 to serve", lambda: serves(cluster[2]))
        # The two that run agree, which must not be taken for a reason to replace node 1.
        assert "raftctl health" in raftctl("verify", node=cluster[3], expect=7)["hint"]
        assert "the data of node 1 differs" in on(cluster[3], "health").out
        cluster.start(1)
        wait_for_dispute(*cluster.nodes.values())
        cluster.restart(2)
        cluster.put("later")
        cluster.catch_up()
        error = raftctl("verify", node=cluster[1], expect=9)
        assert "no majority" in error["message"]
        assert "replace and delete nothing" in error["hint"]
        assert not any(logged(node, "outvoted") for node in cluster.nodes.values())
        with cluster[1].client(DEADLINE) as client:
            assert client.kv.get("balance").value == b"right"


def test_a_dispute_ends_when_the_wrong_member_is_replaced():
    with Incident(2, suspects=(2,)) as cluster:
        cluster.start_in_dispute(wrong=2, absent=())
        # The only voter is still a single witness.
        raftctl("member", "demote", 2, "--yes", node=cluster[1])
        cluster.put("later")
        assert "no majority" in raftctl("verify", node=cluster[1], expect=9)["message"]
        assert not is_withheld(cluster[2])
        raftctl("member", "remove", 2, "--yes", node=cluster[1])
        cluster[2].kill()
        raftctl("member", "add", 3, cluster.join(3, 1).address, node=cluster[1])
        cluster.check_sound(balance="right")


def test_a_minority_that_is_right_is_saved_by_force_and_restored(short_dir):
    with Incident(suspects=(1,)) as cluster:
        faulty.prepare(cluster[2], like=cluster[1])
        cluster.start()
        cluster.lead(1)
        cluster.spoil(1, on=3)
        faulty.wait_until_outvoted(cluster[3])
        cluster.put("later")
        cluster.catch_up()
        raftctl("snapshot", "save", "--force", short_dir / "right", node=cluster[3])
        restore_all(cluster, short_dir / "right")
        cluster.check_sound(balance="right", later="right")
        # Restored members are witnesses of all that follows.
        faulty.prepare(cluster[2])
        cluster.restart(2)
        cluster.settle()
        cluster.outvote(1)


def test_with_one_sound_member_left_the_others_are_replaced(short_dir):
    with Incident() as cluster:
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        cluster[2].kill()
        raftctl("snapshot", "save", short_dir / "sound", node=cluster[1])
        raftctl("snapshot", "save", "--force", short_dir / "outvoted", node=cluster[3])
        for old, new in ((2, 4), (3, 5)):
            address = cluster.join(new, 1).address
            raftctl("member", "replace", old, f"{new}={address}", "--yes", node=cluster[1])
        cluster[3].kill()
        cluster.check_sound(balance="right")


def test_an_outvoted_member_that_lags_keeps_its_state_before_a_snapshot_replaces_it():
    with Incident() as cluster:
        cluster.start()
        cluster.lead(1)
        cluster.outvote(3)
        cluster[3].terminate()
        for number in range(5):
            cluster.put(f"k{number}")
        cluster.compact(1, 2)
        cluster.start(3)
        cluster.catch_up()
        (backup,) = saved(cluster[3])
        raftctl("repair", "--yes", node=cluster[3])
        cluster.check_sound(balance="right")
        assert value_in(backup) == faulty.WRONG


def test_lag_restarts_changes_of_members_and_a_restore_contain_nobody(short_dir):
    options = ("--compact-entries", "50", "--compact-trailing", "50")
    with Incident(3, *options, suspects=()) as cluster:
        cluster.start()
        cluster.lead(1)
        raftctl("snapshot", "save", short_dir / "early", node=cluster[1])
        with Workload(TODAY, cluster) as workload:
            for interrupt in (signal.SIGSTOP, signal.SIGKILL):
                cluster[3].signal(interrupt)
                goal = cluster[1].status().applied + 1100  # Beyond a checkpoint.
                with cluster[1].client(DEADLINE) as client:
                    while client.kv.put("k", "") and client.status().applied < goal:
                        pass
                cluster.compact(1, 2)
                if interrupt == signal.SIGSTOP:
                    cluster[3].signal(signal.SIGCONT)
                else:
                    cluster[3].wait()
                    cluster.restart(3)
                wait_for("node 3 to serve", lambda: serves(cluster[3]))
            assert logged(cluster[1], "snapshot sent") + logged(cluster[2], "snapshot sent")
            for node_id in (4, 5):
                cluster.join(node_id, 1)
            raftctl("member", "begin", "--voters", "3,4,5", "--learners", "1,2", node=cluster[1])
            raftctl("member", "finalize", node=cluster[1])
            workload.check_goes_on()
        check_nobody_was_suspected(cluster)
        for node_id in (4, 5):
            cluster.nodes.pop(node_id).kill()
        restore_all(cluster, short_dir / "early")
        cluster.put("k")
        check_nobody_was_suspected(cluster)


def test_an_upgrade_from_0_3_0_and_a_rollback_contain_nobody():
    with Incident(suspects=(), releases=[FOURTH] * 3) as cluster:
        cluster.start()
        with Workload(FOURTH, cluster) as workload:
            for node_id, release in ((1, TODAY), (2, TODAY), (1, FOURTH), (1, TODAY), (3, TODAY)):
                cluster[node_id].restart_as(release)
                cluster.settle()
                workload.check_goes_on()
                raftctl("verify", node=cluster[1 if node_id == 1 and release == TODAY else 2])
                cluster.compact(node_id)
            workload.check_nothing_is_lost()
        check_nobody_was_suspected(cluster)
        # The members of an upgraded cluster are witnesses.
        faulty.prepare(cluster[3])
        cluster.restart(3)
        cluster.settle()
        cluster.outvote(3)
        raftctl("repair", "--yes", node=cluster[3])
        cluster.check_sound(balance="right")


def test_a_member_of_0_3_0_is_no_witness_until_it_is_upgraded():
    with Incident(releases=[TODAY, FOURTH, TODAY]) as cluster:
        cluster.start_in_dispute(absent=())
        assert all(map(serves, cluster.nodes.values()))
        cluster[2].restart_as(TODAY)
        faulty.wait_until_outvoted(cluster[3])
        cluster.settle()
        raftctl("repair", "--yes", node=cluster[3])
        cluster.check_sound(balance="right")


def test_a_majority_of_the_new_release_contains_and_repairs_beside_0_3_0():
    with Incident(5, releases=[TODAY] * 4 + [FOURTH]) as cluster:
        cluster.start()
        cluster.lead(5)
        cluster.outvote(3)
        raftctl("repair", "--yes", node=cluster[3])
        cluster.check_sound(balance="right")


def test_a_dispute_that_has_ended_meanwhile_does_not_outvote_the_sound_side():
    with Incident(5) as cluster:
        cluster.start_in_dispute(absent=(4, 5))
        cluster[1].kill()
        cluster.start(4, 5)
        faulty.wait_until_outvoted(cluster[3])
        cluster.put("later", on=2)
        raftctl("repair", "--yes", node=cluster[3])
        cluster.restart(3)
        cluster.go_on_without_the_log(2, 3, 4, 5)
        cluster.start(1)
        cluster.catch_up()
        assert not logged(cluster[1], "outvoted")
        cluster.check_sound(balance="right")


def test_a_member_that_has_missed_a_repair_takes_a_snapshot_of_the_repaired_one():
    with Incident(5) as cluster:
        cluster.start()
        cluster.lead(2)
        cluster.outvote(3)
        cluster[1].signal(signal.SIGSTOP)
        wait_for("node 1 to be missed", lambda: "node 1" in reasons(cluster[3]))
        cluster[3].terminate()
        cluster.put("later", on=2)
        cluster.restart(3)
        raftctl("repair", "--yes", node=cluster[3])
        raftctl("transfer-leader", 3, node=cluster[3])
        with cluster[3].client(DEADLINE) as client:
            for number in range(40):  # More than the sockets of node 1 hold.
                client.kv.put(f"large{number}", bytes(500_000))
        cluster.go_on_without_the_log(2, 3, 4, 5)
        cluster.restart(3)
        cluster.settle([2, 3, 4, 5])
        raftctl("transfer-leader", 3, node=cluster[3])
        cluster[1].signal(signal.SIGCONT)
        cluster.catch_up()
        cluster.check_sound(balance="right")


def test_a_member_that_has_copied_both_sides_in_turn_decides_no_dispute():
    with Incident() as cluster:
        cluster.start_in_dispute(leader=3)
        cluster.go_on_without_the_log(3, 1)
        cluster[1].kill()
        cluster[2].start()
        wait_for("node 2 to serve", lambda: serves(cluster[2]))
        cluster.start(1)
        wait_for_dispute(*cluster.nodes.values())
        cluster[2].kill()
        cluster.lead(1)
        cluster.go_on_without_the_log(1, 3)
        # Node 3 remembers that node 2 has agreed with it. Now node 2 copies node 1.
        cluster[3].signal(signal.SIGSTOP)
        cluster[2].start()
        wait_for("node 2 to serve", lambda: serves(cluster[2]))
        cluster.go_on_without_the_log(1, 2)
        cluster.restart(2)
        cluster[3].signal(signal.SIGCONT)
        cluster.settle()
        # It lags, and has no digest in common with node 2.
        wait_for(
            "node 3 to have the others' reports",
            lambda: "catching_up" in faulty.causes(cluster[3]) or is_withheld(cluster[1]),
        )
        assert not any(logged(node, "outvoted") for node in cluster.nodes.values())


def test_witnesses_that_do_not_reach_each_other_outvote_the_member_between_them():
    with ProxiedCluster(3, "--state-machine", "kv", "--election-timeout", "2s") as cluster:
        faulty.prepare(cluster[3])
        cluster.start()
        raftctl("transfer-leader", 3, node=cluster[3])
        cluster.links.rule(between([1], [2]), CUT)
        faulty.go_wrong(cluster[3], b"balance")
        with cluster[1].client(DEADLINE) as client:
            client.kv.put("balance", "right")
        faulty.wait_until_outvoted(cluster[3])
        assert is_withheld(cluster[3])
        cluster.links.heal()
        cluster.settle()
        wait_for("the links", lambda: faulty.causes(cluster[1]) == {"data_differs"})
        raftctl("repair", "--yes", node=cluster[3])
        raftctl("verify", node=cluster[3])


def test_a_dispute_from_before_a_restart_is_decided_without_the_opponent(short_dir):
    with Incident() as cluster:
        cluster.start()
        cluster.lead(1)
        raftctl("snapshot", "save", short_dir / "night", node=cluster[1])
        cluster[2].kill()
        cluster.spoil(3)
        wait_for_dispute(cluster[1])
        cluster[3].kill()
        cluster.restart(1)
        cluster[2].start()
        cluster.settle()
        cluster.check_sound(balance="right")
        raftctl("snapshot", "save", "--force", short_dir / "night", node=cluster[1])


def test_a_leader_in_a_dispute_does_not_hand_over_to_an_opponent_that_lags():
    with Incident(releases=[TODAY, FOURTH, TODAY]) as cluster:
        cluster.start_in_dispute(absent=())
        cluster[3].terminate()
        cluster.go_on_without_the_log(1, 2)
        cluster[3].start()
        wait_for("a snapshot for node 3", lambda: logged(cluster[1], "snapshot made"))
        wait_for_ticks(cluster[1], 30)
        assert not logged(cluster[1], "handing leadership over")


LOSES_FIRST_HANDOVER = """
from raftd.consensus.loop import RaftLoop
from raftd.duties import witnesses

def lose(self, target, hand_over=RaftLoop.hand_over):
    RaftLoop.hand_over = hand_over

RaftLoop.hand_over, witnesses._HANDOVER_ELECTIONS = lose, 1
"""


def test_a_leader_in_a_dispute_repeats_a_transfer_that_has_failed():
    with Incident() as cluster:
        cluster[3].customize(LOSES_FIRST_HANDOVER)
        cluster.start_in_dispute(leader=3)
        cluster.go_on_without_the_log(3)
        cluster[2].start()
        wait_for("node 2 to decide", lambda: is_withheld(cluster[3]))


def test_a_member_that_verify_has_found_to_differ_serves_nothing():
    with Incident() as cluster:
        cluster.start()
        cluster.lead(1)
        for number in range(3):
            faulty.go_wrong(cluster[3], b"balance")
            with cluster[1].client(DEADLINE) as client:
                client.kv.put("balance", str(number))
                rows = client.verify().rows
            assert [row.id for row in rows if row.outvoted] == [3]
            assert is_withheld(cluster[3]) or any(row.may_serve for row in rows)
            faulty.go_right(cluster[3])
            raftctl("repair", "--yes", node=cluster[3])
            cluster.check_sound(balance=str(number))


@pytest.mark.parametrize("leader", [1, 3])
def test_verify_says_that_a_wrong_member_of_0_3_0_still_serves(leader):
    with Incident(releases=[TODAY, FOURTH, TODAY]) as cluster:
        cluster.start()
        cluster.lead(1)
        cluster.spoil(3)
        cluster[3].restart_as(FOURTH)
        cluster.lead(leader)
        cluster[2].restart_as(TODAY)
        cluster.settle()
        wait_for("the majority", lambda: "is outvoted" in reasons(cluster[1]))
        error = raftctl("verify", node=cluster[1], expect=9)
        assert serves(cluster[3])
        assert "Node 3 may still serve" in error["message"]
        assert "upgrade it" in error["hint"]
        cluster[3].restart_as(TODAY)
        faulty.wait_until_outvoted(cluster[3])
        raftctl("repair", "--yes", node=cluster[3])
        cluster.check_sound(balance="right")


def test_a_copy_of_a_disputed_state_does_not_overwrite_the_opponent():
    with Incident(suspects=(1,)) as cluster:
        cluster.start_in_dispute(wrong=1)
        cluster.go_on_without_the_log(1, 3)
        cluster[3].terminate()
        cluster[2].start()
        wait_for("node 2 to serve", lambda: serves(cluster[2]))
        cluster.go_on_without_the_log(1, 2)
        cluster.restart(2)  # Now it has no digest in common with node 3.
        cluster.lead(2)
        cluster[3].start()
        wait_for("a snapshot for node 3", lambda: logged(cluster[2], "snapshot made"))
        wait_for_ticks(cluster[2], 30)
        assert not logged(cluster[2], "snapshot sent")


HEARS_OF_NO_DISPUTE_BUT_FROM_NODE_3 = """
from raftd.duties.witnesses import Witnesses

def heard(self, peer_id, report, heard=Witnesses.heard):
    if peer_id != 3:
        report.testimony.ClearField("disputes")
    heard(self, peer_id, report)

Witnesses.heard = heard
"""


@pytest.mark.parametrize("source_has_told", [True, False])
def test_copies_whose_source_is_down_do_not_overwrite_the_opponent(source_has_told):
    with Incident(5, suspects=(1,)) as cluster:
        if not source_has_told:  # As if it had gone down right after each snapshot.
            for node_id in (4, 5):
                cluster[node_id].customize(HEARS_OF_NO_DISPUTE_BUT_FROM_NODE_3)
        cluster.start_in_dispute(wrong=1, absent=(4, 5))
        cluster.go_on_without_the_log(1, 2, 3)
        cluster[3].terminate()
        cluster[2].kill()
        # The others are needed for the quorum, and get a snapshot of node 1.
        for node_id in (4, 5):
            cluster[node_id].start()
        wait_for("the first copies", lambda: serves(cluster[4]) and serves(cluster[5]))
        cluster.go_on_without_the_log(1, 4, 5)
        if source_has_told:
            wait_for_dispute(cluster[4], cluster[5])
        cluster[1].terminate()
        for node_id in (4, 5):
            cluster.restart(node_id)
        if source_has_told:
            wait_for_dispute(*cluster.running())
        cluster[3].start()
        wait_for("a leader", lambda: cluster[3].status() and cluster[3].status().leader)
        leader = cluster[cluster[3].status().leader]
        wait_for_dispute(leader)
        wait_for("a snapshot for node 3", lambda: "voters in sync" in reasons(leader))
        wait_for_ticks(leader, 30)
        assert not logged(leader, "snapshot sent")
        with cluster[3].client(DEADLINE) as client:
            assert client.kv.get("balance", consistency="stale").value == b"right"


@pytest.mark.parametrize("has_compared", [True, False])
def test_a_wrong_voter_and_its_copy_do_not_outvote_a_learner_that_was_down(has_compared):
    with Incident(2, suspects=(1,)) as cluster:
        cluster.start()
        cluster.lead(1)
        raftctl("member", "demote", 2, "--yes", node=cluster[1])
        if has_compared:
            cluster.spoil(1)
            wait_for_dispute(cluster[1])
        cluster[2].terminate()
        cluster.spoil(1)
        raftctl("member", "add", 3, cluster.join(3, 1).address, node=cluster[1])
        assert logged(cluster[1], "snapshot sent")
        raftctl("verify", node=cluster[3], expect=7)
        wait_for_ticks(cluster[3], 50)
        cluster[2].start()
        wait_for_dispute(*cluster.nodes.values())
        assert "no majority" in raftctl("verify", node=cluster[2], expect=9)["message"]
        assert not logged(cluster[2], "outvoted")


HEARS_LATE = """
from raftd.duties.witnesses import Witnesses

tried = []

def heard(self, peer_id, report, heard=Witnesses.heard):
    if peer_id != {0} or {0} in tried:
        heard(self, peer_id, report)

def may_send(self, index, to, may_send=Witnesses.may_send):
    tried.append(to)
    return may_send(self, index, to)

Witnesses.heard, Witnesses.may_send = heard, may_send
"""


def test_a_leader_in_a_dispute_keeps_leading_for_a_new_node_that_has_not_reported():
    with Incident() as cluster:
        cluster[1].customize(HEARS_LATE.format(4))
        cluster.start_in_dispute()
        raftctl("member", "add-learner", 4, cluster.join(4, 1).address, node=cluster[1])
        wait_for("node 4 to serve", lambda: serves(cluster[4]))
        assert not logged(cluster[1], "handing leadership over")
        with cluster[4].client(DEADLINE) as client:
            assert client.kv.get("balance").value == b"right"


def test_an_opponent_that_has_not_reported_is_not_taken_for_a_new_node():
    with Incident(releases=[TODAY, FOURTH, TODAY]) as cluster:
        cluster.start_in_dispute(absent=())
        cluster[3].terminate()
        cluster.go_on_without_the_log(1, 2)
        cluster[1].customize(HEARS_LATE.format(3))
        cluster.restart(1)
        cluster.lead(1)
        cluster[3].start()
        wait_for("a snapshot for node 3", lambda: logged(cluster[1], "snapshot made"))
        wait_for_ticks(cluster[1], 30)
        assert not logged(cluster[1], "snapshot sent")


def leave_the_opponent_behind(cluster):
    """Leave node 1 alone, so that its quorum needs node 3, which needs a snapshot."""
    cluster.go_on_without_the_log(1, 3)
    cluster[3].terminate()
    cluster[2].start()
    wait_for("node 2 to serve", lambda: serves(cluster[2]))
    cluster.go_on_without_the_log(1, 2)
    cluster[2].kill()


@pytest.mark.parametrize("ending", ["third voter", "decision"])
def test_a_dispute_is_not_decided_by_a_snapshot_that_the_quorum_needs(ending, short_dir):
    with Incident(suspects=(1,)) as cluster:
        cluster.start_in_dispute(wrong=1)
        leave_the_opponent_behind(cluster)
        cluster[3].start()
        wait_for("the refusal", lambda: "1 of 3 voters in sync" in reasons(cluster[1]))
        wait_for_ticks(cluster[1], 30)
        if ending == "third voter":
            cluster[2].start()
            cluster.put("later")
            wait_for_dispute(*cluster.nodes.values())
            with cluster[3].client(DEADLINE) as client:
                assert client.kv.get("balance", consistency="stale").value == b"right"
        else:
            for node in cluster.running():
                raftctl("snapshot", "save", "--stale", short_dir / f"node{node.id}", node=node)
            restore_all(cluster, short_dir / "node3")
            cluster.check_sound(balance="right")


def upgrade_into_a_dispute(cluster, absent):
    """Upgrade all but one voter after a compaction, and let node 1 lead and go wrong.

    None of them knows then whether 0.3.0 has made its state from the log, or has copied it.
    """
    cluster.start()
    cluster.go_on_without_the_log(*cluster.nodes)
    cluster[absent].terminate()
    cluster[absent].release = TODAY
    faulty.prepare(cluster[1])
    upgraded = cluster.running()
    for node in upgraded:
        node.restart_as(TODAY)
    cluster.start(*(node.id for node in upgraded))
    cluster.lead(1)
    cluster.spoil(1, on=3)
    wait_for_dispute(*upgraded)


def test_a_state_from_before_an_upgrade_is_not_taken_for_a_copy():
    with Incident(releases=[FOURTH] * 3, suspects=()) as cluster:
        upgrade_into_a_dispute(cluster, absent=2)
        leave_the_opponent_behind(cluster)
        made = logged(cluster[1], "snapshot made")
        cluster[3].start()
        wait_for("a snapshot for node 3", lambda: logged(cluster[1], "snapshot made") > made)
        wait_for_ticks(cluster[1], 30)
        with cluster[3].client(DEADLINE) as client:
            assert client.kv.get("balance", consistency="stale").value == b"right"


def test_a_leader_in_a_dispute_hands_over_again_if_nothing_is_committed_otherwise():
    with Incident(releases=[FOURTH] * 5, suspects=()) as cluster:
        upgrade_into_a_dispute(cluster, absent=5)
        for number in range(5):
            cluster.put(f"k{number}")
        cluster.compact(1)
        cluster[5].start()
        wait_for("the first transfer", lambda: logged(cluster[1], "handing leadership over"))
        wait_for("node 5 to serve", lambda: serves(cluster[5]))
        cluster.lead(1)
        cluster[3].terminate()
        cluster[4].terminate()
        cluster.go_on_without_the_log(1, 2, 5)
        cluster[3].start()
        cluster[4].start()
        wait_for_dispute(cluster[3], cluster[4])
        cluster[5].kill()
        cluster.put("later", on=2)  # Nodes 2, 3 and 4 are a sound majority.
        for node_id in (2, 3, 4):
            with cluster[node_id].client(DEADLINE) as client:
                assert client.kv.get("balance", consistency="stale").value == b"right"


DISK_HANGS = """
import os, time
from raftd.consensus import flush

def hang(self, *arguments, _flush=flush.Flusher._flush):
    while os.path.exists({0!r}):
        time.sleep(0.05)
    return _flush(self, *arguments)

flush.Flusher._flush, flush.INLINE_SECONDS_MAX = hang, -1
"""


def test_an_opponent_whose_disk_hangs_does_not_keep_a_snapshot_from_the_third_voter(short_dir):
    with Incident() as cluster:
        cluster[3].customize(DISK_HANGS.format(str(short_dir / "hangs")))
        cluster.start_in_dispute()
        cluster.go_on_without_the_log(1, 3)
        (short_dir / "hangs").touch()
        cluster[2].start()
        cluster.put("later")
        with cluster[2].client(DEADLINE) as client:
            assert client.kv.get("balance").value == b"right"


LOSES_APPENDS = """
import os
from raftd.consensus.loop import RaftLoop

def receive(self, peer_id, messages, *rest, receive=RaftLoop.receive):
    if os.path.exists({0!r}):
        messages = [message for message in messages if not message.entries]
    receive(self, peer_id, messages, *rest)

RaftLoop.receive = receive
"""

LOW_ON_SPACE = """
from raftd.duties.quota import Quota

def update(self, backlog):
    if os.path.exists({0!r}):
        self._raise_alarm("its disk is nearly full", "free space", dict())
    else:
        self.error = None

Quota._update_alarm = update
"""


@pytest.mark.parametrize("fault", [LOSES_APPENDS, LOSES_APPENDS + LOW_ON_SPACE], ids=["ok", "full"])
def test_a_lossy_link_to_the_opponent_does_not_cost_the_third_voter_its_state(fault, short_dir):
    with Incident(suspects=(1,)) as cluster:
        cluster[3].customize(fault.format(str(short_dir / "lossy")))
        cluster.start_in_dispute(wrong=1)
        for number in range(5):
            cluster.put(f"k{number}")
        cluster.catch_up()
        cluster.compact(1)
        (short_dir / "lossy").touch()
        on(cluster[1], "--timeout", "200ms", "kv", "put", "waits", "right")
        wait_for("writes to stall", lambda: "commit_stalled" in faulty.causes(cluster[1]))
        cluster[2].start()
        wait_for("a snapshot for node 2", lambda: logged(cluster[1], "snapshot made"))
        wait_for_ticks(cluster[1], 30)
        assert not logged(cluster[1], "snapshot sent")
        (short_dir / "lossy").unlink()
        faulty.wait_until_outvoted(cluster[1])
        raftctl("repair", "--yes", node=cluster[1])
        cluster.check_sound(balance="right")


def test_a_demotion_does_not_turn_a_tie_into_a_majority():
    with Incident(4, suspects=(1,)) as cluster:
        faulty.prepare(cluster[2], like=cluster[1])
        cluster.start()
        cluster.lead(1)
        cluster.spoil(1, on=3)
        wait_for("both opponents", lambda: reasons(cluster[1]).count("neither has") == 2)
        ran = on(cluster[1], "--timeout", "3s", "member", "demote", "4", "--yes")
        assert "a smaller majority could outvote it" in ran.err
        assert "no majority" in raftctl("verify", node=cluster[3], expect=9)["message"]
        raftctl("member", "abort", "--yes", node=cluster[1])
        raftctl("member", "demote", 4, "--force", "--yes", node=cluster[1])
        faulty.wait_until_outvoted(cluster[3])
