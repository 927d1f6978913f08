"""`reload` and `config show` report the value that the cluster uses for a cluster-wide setting."""

import json

import pytest

from tests.harness.ctl import on, raftctl
from tests.harness.processes import running_cluster, wait_for

KEY = "history.entries"


def shown(node, key=KEY):
    [item] = raftctl("config", "show", key, node=node)["items"]
    return item["value"], item["origin"]


def logged_changes(node):
    lines = [line for line in node.log_path.read_text().splitlines() if "settings reloaded" in line]
    return json.loads(lines[-1])["changed"]


def test_a_removed_setting_is_reported_as_kept_by_the_cluster(short_dir):
    file = short_dir / "raftd.toml"
    file.write_text("")
    with running_cluster(1, "--config", str(file)) as cluster:
        node = cluster[1]
        file.write_text('[history]\nentries = 50\nage = "90m"\n')
        assert raftctl("reload", node=node)["changed"] == [KEY, "history.age"]
        assert shown(node) == ("50", f"file {file}")
        age, _ = shown(node, "history.age")

        file.write_text("")
        ran = on(node, "reload", "--timeout", "60s")
        assert ran.out == "changed settings: none\n"
        assert f"{KEY} stays 50" in ran.err
        assert logged_changes(node) == []
        assert shown(node) == ("50", "cluster")
        assert shown(node, "history.age") == (age, "cluster")

        file.write_text("[history]\nentries = 100000\n")
        assert raftctl("reload", node=node)["changed"] == [KEY]
        assert shown(node) == ("100000", f"file {file}")


@pytest.mark.long
def test_a_followers_setting_is_not_reported_before_it_is_in_force(short_dir):
    file = short_dir / "raftd.toml"
    file.write_text("")
    with running_cluster(3, "--config", str(file), "--election-timeout", "5s") as cluster:
        leader = cluster[cluster.leader()]
        first, second = (cluster[n] for n in (1, 2, 3) if n != leader.id)
        file.write_text("[history]\nentries = 50\n")
        assert raftctl("reload", node=first)["changed"] == []
        assert shown(first) == ("100000", "cluster")
        assert raftctl("reload", node=leader)["changed"] == [KEY]
        wait_for("the follower to apply it", lambda: shown(second) == ("50", "cluster"))
        assert raftctl("reload", node=second)["changed"] == [KEY]
