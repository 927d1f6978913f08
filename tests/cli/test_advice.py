"""raftctl prints each step of advice once, and one member on a line."""

import shutil
import socket
from dataclasses import replace

import pytest

from raftd.consensus.read_lease import SIDE_PROMISE
from raftd.storage.damage import record_damage
from raftd.storage.growth import SIDE_GROWTH
from raftwire.values import split_address
from tests.harness.ctl import on, run_ctl
from tests.harness.processes import Cluster, running_cluster, wait_for


def test_doctor_gives_the_steps_for_a_missing_volume_once():
    with Cluster(1, "--bootstrap", "never") as cluster:
        node = cluster[1]
        node.start()
        assert node.wait() == 4
        out = on(node, "doctor", "--data-dir", str(node.data_dir)).out
        assert out.count("raftctl recover plan") == 1


def test_doctor_on_a_running_node_without_tls():
    with Cluster(1, "--insecure-peers") as cluster:
        cluster.start()
        file = cluster.folder / "other.toml"
        file.write_text("wrong")
        ran = on(cluster[1], "doctor", "--config", str(file))
        assert '"Moving to TLS"' in ran.out
        assert "--config was not checked" in ran.err


def test_absent_members_have_a_line_each():
    with Cluster(5) as cluster:
        cluster.start()
        absent = [node for node in cluster.running() if node.status().role != "leader"][:2]
        for node in absent:
            node.kill()
        asked = cluster.running()[0]
        lines = on(asked, "verify").err.splitlines()
        for node in absent:
            assert any(line.startswith(f"  node {node.id}") for line in lines), lines

        def has_two_lines():
            return on(asked, "wait", "healthy", "--timeout", "500ms").err.count("\n  node ") == 2

        wait_for("a line for each", has_two_lines)


def test_doctor_checks_and_starts_a_node_on_the_data_that_was_named():
    with Cluster(1) as cluster:
        cluster.start()
        node, file = cluster[1], cluster.folder / "raftd.toml"
        node.kill()
        file.write_text(
            f"cluster.bootstrap = 'never'\ncluster.peers.1 = '{node.address}'\n"
            f"admin.socket = '{cluster.folder}/1.sock'"
        )
        flags = ["--config", str(file), "--data-dir", str(node.data_dir)]
        ran = run_ctl("-s", f"{cluster.folder}/1.sock", "doctor", *flags)
        text, advice, *_ = ran.out.splitlines()
        assert "Nothing keeps it from starting" in text
        assert advice.strip() == f"raftd --config {file} --id 1 --data-dir {node.data_dir}"


def test_a_node_that_waits_to_be_added_shows_no_cluster_version():
    with Cluster(1) as cluster:
        cluster.start()
        assert "cluster version" in on(cluster[1], "status").out
        shown = on(cluster.join(2, 1), "status").out
        assert ("node 2" in shown, "cluster version" in shown) == (True, False)


def test_doctor_knows_of_a_start_that_could_not_read_its_settings():
    with Cluster(1) as cluster:
        cluster.start()
        node, missing = cluster[1], ("--config", f"{cluster.folder}/missing.toml")

        def fail(*flags):
            second = replace(node, process=None)
            second.start(*missing, *flags)
            assert second.wait() == 2

        fail()  # None of these three is the reason why the node is down.
        node.kill()
        fail("--check-config")
        fail("--print-config")
        assert "missing.toml" not in on(node, "doctor").out
        fail()
        assert "missing.toml" in on(node, "doctor").out


@pytest.fixture
def stopped():
    """Yield a node that has run, and a function that returns doctor's findings by check."""
    with running_cluster(1) as cluster:
        node, file = cluster[1], cluster.folder / "raftd.toml"
        assert node.terminate() == 0
        file.write_text(
            f"node = {{id = 1, data_dir = '{node.data_dir}'}}\nadmin.socket = '{node.socket}'\n"
            f"cluster.peers = '1={node.address}'\n"
        )

        def findings():
            found = on(node, "--json", "doctor", "--config", str(file)).data["findings"]
            by_check = {each["check"]: each for each in found}
            assert len(by_check) == len(found), found
            return by_check

        yield node, findings


def test_doctor_does_not_blame_the_settings_for_a_lost_database(stopped):
    node, findings = stopped
    shutil.rmtree(node.data_dir / "db")
    found = findings()
    assert list(found) == ["data", "raftd"]
    assert "keep every data directory" in found["data"]["advice"]


def test_doctor_shows_damage_after_a_start_that_failed_for_another_reason(stopped):
    node, findings = stopped
    with socket.create_server(split_address(node.address)):
        node.start()
        assert node.wait() not in (0, 4, 9)
    shutil.rmtree(node.data_dir / "db")
    assert list(findings()) == ["stopped", "data", "raftd"]


@pytest.mark.parametrize("was_started", [False, True])
def test_doctor_reports_recorded_damage_once_with_its_advice(stopped, was_started):
    node, findings = stopped
    record_damage(node.data_dir, "a block has a wrong checksum")
    if was_started:
        node.start()
        assert node.wait() == 9
    first, second, *_ = findings().values()
    assert (first["check"], second["check"]) == ("data", "raftd")
    assert "was found damaged" in first["text"]
    assert "raftctl offline check" in first["advice"]


@pytest.mark.sample(1)
@pytest.mark.parametrize("name", [SIDE_GROWTH, SIDE_PROMISE])
def test_the_advice_on_a_damaged_side_file_leads_to_a_start(stopped, name):
    node, findings = stopped
    check = ("offline", "check", "--data-dir", str(node.data_dir))
    (file := node.data_dir / f"{name}.json").write_text("{")
    assert f"{file.name} cannot be read" in findings()["data"]["text"]
    assert f"{file.name} cannot be read" in on(node, "doctor", *check[2:]).out
    assert on(node, *check).code == 9
    node.start()
    assert node.wait() == 9
    assert "remove" in findings()["data"]["advice"]
    file.unlink()
    assert "has passed since: raftd --config" in findings()["stopped"]["advice"]
    assert on(node, *check).code == 0
    node.start()
    wait_for("the node", node.status)
