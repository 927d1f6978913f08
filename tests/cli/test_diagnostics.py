"""raftctl bench, top, doctor and debug bundle on real nodes."""

from __future__ import annotations

import base64
import json
import re
import shutil
import signal
import stat
import sys
import tarfile
from pathlib import Path

import pexpect  # type: ignore[import-untyped]
import pytest

from raftctl.ports import free_port
from tests.cli.conftest import TOKEN
from tests.harness.ctl import Ran, on, run_ctl
from tests.harness.processes import Cluster, environment, wait_for

# --- bench --------------------------------------------------------------------------------------


def test_bench_leaves_no_data_behind(cluster: Cluster) -> None:
    with cluster[1].client() as client:
        client.propose(b"before", key="bench-test")
    shape = ["--clients", "4", "--size", "100", "--reads", "25"]
    ran = on(cluster[1], "bench", "--total", "200", *shape, "--json")
    assert ran.code == 0, ran.out
    data = ran.data
    assert data["writes"]["count"] + data["reads"]["count"] == 200
    assert 20 <= data["reads"]["count"] <= 90
    assert data["errors"] == {}
    for kind in ("writes", "reads"):
        times = data[kind]
        order = [times[f"{name}_ms"] for name in ("min", "p50", "p90", "p95", "p99", "p999", "max")]
        assert order == sorted(order)
        assert order[0] > 0
    assert data["rate"] == pytest.approx(200 / data["seconds"], rel=0.01)
    with cluster[1].client() as client:
        kept = [entry.data for entry in client.log_read(types=["normal"])]
    assert kept == [b"before"]


def test_bench_for_a_time_at_a_rate(cluster: Cluster) -> None:
    sockets = [word for node in cluster.nodes.values() for word in ("-s", str(node.socket))]
    ran = run_ctl(*sockets, "bench", "--duration", "1s", "--rate", "40", "--clients", "3", "--json")
    data = ran.data
    assert (data["profile"], data["clients"], data["rate_wanted"]) == ("s", 3, 40)
    # Never faster than --rate.
    assert 1 <= data["writes"]["count"] <= 40 * data["seconds"] + 6


def test_bench_thresholds(cluster: Cluster) -> None:
    base = ("bench", "--total", "20")
    limits = ("--max-p99", "1h", "--min-rate", "0.01", "--max-errors", "0")
    ran = on(cluster[1], *base, *limits, "--json")
    assert ran.code == 0
    assert [check["ok"] for check in ran.data["thresholds"]] == [True, True, True]
    ran = on(cluster[1], *base, "--max-p99", "0.001ms", "--json")
    assert ran.code == 7
    assert ran.json["error"]["code"] == "CHECK_FAILED"
    assert ran.data["thresholds"][0]["ok"] is False
    ran = on(cluster[1], *base, "--min-rate", "1000000")
    assert ran.code == 7
    assert "rate" in ran.err
    assert "P99.9" in ran.out


def test_bench_as_text(cluster: Cluster) -> None:
    ran = on(cluster[1], "bench", "--total", "20", "--histogram")
    assert ran.code == 0
    assert re.match(r"1 clients, 256B proposals, 0% reads, [\d.]+s: \d+ a second\n", ran.out)
    assert "1/(1-Percentile)" in ran.out
    assert run_ctl("-s", "/nowhere.sock", "bench").code == 3


# --- top ----------------------------------------------------------------------------------------


def test_top_without_a_terminal(cluster: Cluster) -> None:
    leader = cluster.settle()
    ran = on(cluster[1], "top", "--interval", "50ms", "--count", "3")
    lines = ran.out.splitlines()
    assert len(lines) == 3
    assert f"healthy leader {leader} term" in lines[-1]
    rows = [
        json.loads(line)
        for line in on(
            cluster[1], "top", "--interval", "50ms", "--count", "2", "--json"
        ).out.splitlines()
    ]
    assert [row["leader"] for row in rows] == [leader, leader]
    assert set(rows[-1]["lag"]) == {"1", "2", "3"}
    assert "p99" in rows[-1]["times_ms"]["fsync"]


def test_top_on_a_terminal(cluster: Cluster) -> None:
    leader = cluster.settle()
    with cluster[1].client() as client:
        client.loglevel("info")
    child = pexpect.spawn(
        sys.executable,
        ["-m", "raftctl", "-s", str(cluster[1].socket), "top", "--interval", "100ms"],
        env={**environment(), "TERM": "xterm-256color", "COLUMNS": "120", "LINES": "50"},
        dimensions=(50, 120),
        timeout=30,
        encoding="utf-8",
        # The terminal echoes ^C at any moment, also inside a character.
        codec_errors="replace",
    )
    try:
        for text in (
            f"leader {leader}",
            "entries/s",
            "FSYNC P99",
            "events of node 1",
            "log level set.*level=info",
        ):
            child.expect(text)
        with cluster[1].client() as client:
            client.loglevel("debug")
        child.expect("log level set.*level=debug")
        child.sendintr()
        child.expect(pexpect.EOF)
    finally:
        child.close(force=True)
    assert child.signalstatus == signal.SIGINT


def test_top_continues_when_its_node_is_down(cluster: Cluster) -> None:
    cluster[3].kill()
    ran = on(cluster[3], "top", "--interval", "10ms", "--count", "2", "--json")
    assert [bool(json.loads(line)["error"]) for line in ran.out.splitlines()] == [True, True]


# --- doctor -------------------------------------------------------------------------------------


def found(ran: Ran) -> dict[str, list[tuple[str, str]]]:
    out: dict[str, list[tuple[str, str]]] = {}
    for finding in ran.data["findings"]:
        out.setdefault(finding["check"], []).append((finding["state"], finding["text"]))
    return out


def test_doctor_of_running_nodes(cluster: Cluster) -> None:
    wait_for("all members to be connected", lambda: on(cluster[1], "health", "--strict").code == 0)
    # Members tell each other the time once a second.
    wait_for("clocks", lambda: "clocks" in found(on(cluster[1], "doctor", "--json")))
    ran = on(cluster[1], "doctor", "--json")
    assert ran.code == 0, ran.out
    seen = found(ran)
    for check in ("health", "voters", "versions", "clocks"):
        assert {state for state, _ in seen[check]} == {"ok"}, check
    assert {"disk speed", "files"} <= set(seen)
    cluster[3].kill()
    wait_for("degraded health", lambda: on(cluster[1], "health", "--strict").code == 7)
    ran = on(cluster[1], "doctor", "--strict")
    assert ran.code == 7
    assert ran.out.startswith("[warn] member unreachable  node 3 is not reachable")
    cluster[2].kill()
    wait_for(
        "the loss of the leader", lambda: (s := cluster[1].status()) is not None and not s.leader
    )
    ran = on(cluster[1], "doctor")
    assert ran.code == 7
    assert ran.out.startswith("[fail] no quorum")
    second, third, advice = ran.out.splitlines()[1:4]
    assert "unreachable: 2 (" in second
    assert "unreachable: 3 (" in third
    assert "start nodes 2, 3" in advice


@pytest.mark.long
def test_doctor_of_nodes_that_are_down(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster[2]
    node.terminate()
    assert "it was asked to stop" in on(cluster[2], "status").err
    file = tmp_path / "raftd.toml"
    peers = {str(node.id): node.address for node in cluster.nodes.values()}

    def diagnose(data_dir: Path, more: str = "") -> Ran:
        lines = [
            "[node]",
            "id = 2",
            f'data_dir = "{data_dir}"',
            more,
            "[cluster.peers]",
            *(f'{node_id} = "{address}"' for node_id, address in peers.items()),
        ]
        file.write_text("\n".join(lines))
        ran = on(cluster[2], "doctor", "--config", str(file))
        assert ran.code == 7
        assert ran.out.startswith("[fail]")
        return ran

    out = diagnose(node.data_dir).out.splitlines()
    assert "Nothing keeps it from starting" in out[0]
    assert "embedded node is not checked" in out[0]
    assert out[1].strip() == f"raftd --config {file} --id 2"
    assert sum("listens at" in line for line in out) == 2
    ran = run_ctl("-s", str(tmp_path / "7.sock"), "doctor", "--data-dir", str(node.data_dir))
    assert "has the data of node 2, not of node 7" in ran.out.splitlines()[0]
    out = diagnose(node.data_dir, '[raft]\nheartbeet = "1s"').out.splitlines()
    assert "did you mean raft.heartbeat" in out[0]
    assert f"correct that, then raftd --config {file}" in out[1]
    key = tmp_path / "node.key"
    tls = "[tls]\n" + "".join(f'{name} = "{key}"\n' for name in ("cert", "key", "ca"))
    assert str(key) in diagnose(node.data_dir, tls).out.splitlines()[0]
    # The node is started although its disk is not mounted.
    aside = node.data_dir.with_name("aside")
    node.data_dir.rename(aside)
    assert "mount its disk" in diagnose(node.data_dir).out.splitlines()[1]
    node.start()
    assert node.wait() == 4
    out = diagnose(node.data_dir).out.splitlines()
    assert "DATA_LOST" in out[0]
    assert "mount it" in out[1]
    assert "raftctl member replace" in out[3]
    shutil.rmtree(node.data_dir, ignore_errors=True)
    aside.rename(node.data_dir)
    # The doctor has changed nothing: the node starts as before.
    cluster.start()
    with node.client(20) as client:
        client.propose(b"after")
    assert "Nothing" not in on(cluster[2], "doctor").out


def test_doctor_of_a_node_that_no_member_has_answered_yet() -> None:
    with Cluster(1) as alone:
        node, file, contact = alone[1], alone.folder / "raftd.toml", f"127.0.0.1:{free_port()}"
        file.write_text(
            f"node = {{id = 1, data_dir = '{node.data_dir}'}}\nadmin.socket = '{node.socket}'\n"
            f"cluster.join = ['{contact}']\nlisten.peer = '{node.address}'\n"
        )
        node.arguments = ["--config", str(file)]
        for start in (1, 2):  # The second finds the note of a stop, and a new volume.
            node.start()
            wait_for(
                "the search",
                lambda n=start: node.log_path.read_text().count("no member answers here yet") == n,
            )
            findings = on(node, "--json", "doctor", "--config", str(file)).data["findings"]
            assert f"until a member answers at {contact}" in findings[0]["text"]
            assert findings[0]["advice"].startswith("if raftd runs")
            assert "stopped" not in str(findings)
            assert "does not run here" not in str(findings)
            without_settings = on(node, "doctor", "--data-dir", str(node.data_dir)).out
            assert "if raftd runs with --join" in without_settings
            assert "is still starting" in on(node, "status").err
            assert node.terminate() == 0
            node.data_dir.mkdir(0o700, exist_ok=True)
            (node.data_dir / "lost+found").mkdir(exist_ok=True)


def test_doctor_probes_an_address_once(tmp_path: Path) -> None:
    own, peer, other = (f"127.0.0.1:{free_port()}" for _ in range(3))
    file = tmp_path / "raftd.toml"
    file.write_text(
        f"node = {{id = 1, data_dir = '{tmp_path / 'data'}'}}\n"
        f"admin.socket = '{tmp_path / '1.sock'}'\nlisten.peer = '{own}'\n"
        f"cluster = {{peers = {{2 = '{peer}'}}, join = ['{peer}', '{other}']}}\n"
    )
    ran = run_ctl("-s", str(tmp_path / "1.sock"), "--json", "doctor", "--config", str(file))
    assert [each["text"] for each in ran.data["findings"] if each["check"] == "others"] == [
        f"node 2 does not answer at {peer}: connection refused",
        f"{other} does not answer at {other}: connection refused",
    ]


# --- debug bundle -------------------------------------------------------------------------------


def test_a_bundle_has_no_secrets(cluster: Cluster, tmp_path: Path) -> None:
    secret, key = b"the customer's card number", "order-of-a-customer"
    with cluster[1].client() as client:
        index = client.propose(secret, key=key).index
    target = tmp_path / "bundle.tar.gz"
    ran = on(cluster[1], "debug", "bundle", "--out", str(target), "--json")
    assert ran.code == 0, ran.err
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    with tarfile.open(target) as tar:
        files = {
            Path(entry.name).name: stream.read()
            for entry in tar
            if (stream := tar.extractfile(entry)) is not None
        }
    assert set(files) == {*ran.data["files"], "manifest.json"}
    assert ran.data["errors"] == {}
    everything = b"".join(files.values())
    assert secret not in everything
    assert key.encode() not in everything
    assert base64.b64encode(secret) not in everything
    assert TOKEN.encode() not in everything
    assert b"left out" in everything
    entries = [json.loads(line) for line in files["log.ndjson"].splitlines()]
    # By its index: other tests' keyed proposals may be among the last entries too.
    mine = next(entry for entry in entries if entry["index"] == index)
    assert mine["keyed"]
    assert mine["bytes"] == len(secret)
    assert json.loads(files["status.json"])["config"]["voters"] == [1, 2, 3]
    assert b"raftd_term" in files["metrics.txt"]
    assert on(cluster[1], "debug", "bundle", "--out", str(target)).code == 1, (
        "it is not overwritten"
    )


def test_a_bundle_of_a_node_that_is_down(tmp_path: Path) -> None:
    target = tmp_path / "b.tar.gz"
    ran = run_ctl("-s", str(tmp_path / "no.sock"), "debug", "bundle", "--out", str(target))
    assert ran.code == 0
    with tarfile.open(target) as tar:
        names = {Path(name).name for name in tar.getnames()}
    assert {"system.json", "status.json", "manifest.json"} <= names
