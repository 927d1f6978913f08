"""Members and clients of different releases understand each other, or refuse each other."""

import json

import pytest

from tests.harness.ctl import on
from tests.harness.processes import wait_for
from tests.releases import FIRST, FOURTH, SECOND, THIRD
from tests.releases.upgrade.mixed import TODAY, Mixed, ctl


def applied(node):
    return json.loads(ctl(node.release, node, "status", "--json").stdout)["data"]["applied"]


def test_a_member_takes_no_part_in_a_cluster_of_the_first_release():
    with Mixed([FIRST] * 3, "--state-machine", "kv") as cluster:
        for node in cluster.nodes.values():
            node.start()
        assert ctl(FIRST, cluster[3], "wait", "leader").returncode == 0
        assert ctl(FIRST, cluster[3], "kv", "put", "a", "1").returncode == 0
        cluster[3].restart_as(TODAY)
        wait_for("node 3 to say why", lambda: "speaks protocol" in on(cluster[3], "health").out)
        before = applied(cluster[3])
        assert ctl(FIRST, cluster[1], "wait", "leader").returncode == 0
        assert ctl(FIRST, cluster[1], "kv", "cas", "seat", "bob", "--absent").returncode == 0
        assert on(cluster[3], "--timeout", "2s", "kv", "cas", "seat", "ann", "--absent").code == 5
        assert applied(cluster[3]) == before
        assert on(cluster[3], "health").code == 7

        # The way out is the documented one: stop all, and start all with the new release.
        for node in cluster.nodes.values():
            node.terminate()
        for node in cluster.nodes.values():
            node.restart_as(TODAY)
        for node in cluster.nodes.values():
            assert ctl(TODAY, node, "wait", "healthy").returncode == 0
            assert on(node, "kv", "get", "seat").out.strip() == "bob"
        assert on(cluster[1], "verify").code == 0


def test_the_second_release_cannot_join_once_the_cluster_version_is_raised():
    with Mixed([TODAY], "--state-machine", "kv") as cluster:
        cluster.start()
        wait_for("version 4", lambda: cluster[1].status().versions.cluster_version == 4)
        old = cluster._new(2)
        old.arguments = ["--join", cluster[1].address, "--listen", old.address]
        old.restart_as(SECOND)
        wait_for(
            "its refusal", lambda: "protocol" in old.last_lines() or "version 2" in old.last_lines()
        )
        assert on(cluster[1], "--timeout", "3s", "member", "add", "2", old.address).code != 0
        assert list(cluster[1].status().config.voters) == [1]


STEPS = [
    # A command, whether it succeeds, and what it changes.
    ("put a 1", True, {"a": "1"}),
    ("put p/1 x", True, {"p/1": "x"}),
    ("put p/2 x", True, {"p/2": "x"}),
    ("put q x", True, {"q": "x"}),
    ("cas seat ann --absent", True, {"seat": "ann"}),
    ("cas a 2 --absent", False, {}),
    ("txn --then put_t_1", True, {"t": "1"}),
    ("del p/ --prefix", True, {"p/1": None, "p/2": None}),
    ("del q", True, {"q": None}),
]
MAY_BE_REFUSED = {
    (FIRST, TODAY): ("cas", "txn", "del p/"),
    (TODAY, FIRST): ("put", "cas", "txn", "del"),
}


@pytest.mark.parametrize(
    ("client", "daemon"),
    [
        pair
        for release in (FIRST, SECOND, THIRD, FOURTH)
        for pair in ((release, TODAY), (TODAY, release))
    ],
)
def test_a_client_is_understood_or_refused(client, daemon):
    with Mixed([daemon], "--state-machine", "kv") as cluster:
        node = cluster[1]
        node.start()
        assert ctl(client, node, "wait", "leader").returncode == 0
        # Release 0.1a read a transaction as the deletion of keys that begin like this one.
        expected = {"\x01low": "kept"}
        assert ctl(daemon, node, "kv", "put", "\x01low", "kept").returncode == 0
        for command, succeeds, changes in STEPS:
            words = [word.replace("_", " ") for word in command.split()]
            done = ctl(client, node, "--yes", "kv", *words)
            if done.returncode == 0:
                assert succeeds, command
                expected = {key: value for key, value in (expected | changes).items() if value}
            elif succeeds:
                assert command.startswith(MAY_BE_REFUSED.get((client, daemon), ())), done.stderr
                assert done.stderr.strip()
            listed = json.loads(ctl(daemon, node, "kv", "range", "--json").stdout)["data"]
            assert {pair["key"]: pair["value"] for pair in listed["kvs"]} == expected, command
        for command in ("status", "health", "member list", "progress", "verify"):
            done = ctl(client, node, *command.split())
            assert done.returncode == 0, f"{command}: {done.stderr}"
