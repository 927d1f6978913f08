"""The findings of raftctl doctor, and their advice."""

from __future__ import annotations

import errno
import json
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftctl.commands import doctor
from raftctl.commands.doctor_checks import (
    FAIL,
    OK,
    WARN,
    DownNode,
    Finding,
    RunningNode,
    check_down,
    check_running,
    worst,
)
from raftctl.commands.doctor_settings import check_settings
from raftctl.errors import CtlError
from raftctl.options import Settings
from raftctl.ports import free_port
from raftctl.session import Session
from raftwire.errors import Code
from raftwire.proto.admin_pb2 import (
    Configuration,
    Health,
    HealthReason,
    PeerStatus,
    StatusReply,
    StorageStatus,
    TlsStatus,
    VersionStatus,
)

NOW = 1_800_000_000_000
DAY_MS = 24 * 3600 * 1000


def well() -> RunningNode:
    """Return the state of a healthy cluster of three, as its leader reports it."""
    status = StatusReply(
        id=1,
        role="leader",
        leader=1,
        term=7,
        version="1.0",
        now_ms=NOW,
        config=Configuration(voters=[1, 2, 3]),
        health=Health(state="healthy", tolerance=1),
        storage=StorageStatus(
            bytes=1 << 20, free_bytes=1 << 40, fsyncs=10, fsync_p50_ms=0.5, fsync_p99_ms=2
        ),
        peers=[
            PeerStatus(id=n, addr=f"10.0.0.{n}:7001", reachable=True, rtt_us=400) for n in (2, 3)
        ],
    )
    for n in (1, 2, 3):
        status.members.add(id=n).status.CopyFrom(StatusReply(id=n, version="1.0", now_ms=NOW))
    return RunningNode(
        status, {"raft.election_timeout": "1s", "storage.fsync": "always"}, files_max=65536
    )


def test_a_healthy_cluster_has_no_findings() -> None:
    found = check_running(well())
    assert [finding for finding in found if finding.state != OK] == []
    assert worst(found) == OK
    assert worst([*found, Finding("x", WARN, "")]) == WARN
    assert worst([*found, Finding("x", WARN, ""), Finding("y", FAIL, "")]) == FAIL


def reason(state: str) -> Callable[[RunningNode], None]:
    def change(facts: RunningNode) -> None:
        found = HealthReason(cause="no_quorum", state=state, text="the text", advice="the advice")
        facts.status.health.CopyFrom(Health(state=state, reasons=[found]))

    return change


def set_(path: str, value: object) -> Callable[[RunningNode], None]:
    def change(facts: RunningNode) -> None:
        *parents, name = path.split(".")
        target: object = facts
        for parent in parents:
            target = getattr(target, parent)
        setattr(target, name, value)

    return change


def setting(key: str, value: str) -> Callable[[RunningNode], None]:
    return lambda facts: setattr(facts, "settings", {**facts.settings, key: value})


def voters(*ids: int) -> Callable[[RunningNode], None]:
    return lambda facts: facts.status.config.CopyFrom(Configuration(voters=ids))


def loopback(facts: RunningNode) -> None:
    facts.status.peers[0].addr = "localhost:7001"
    facts.resolved = {"localhost": "127.0.0.1"}


def certificate(days: int, error: str = "", clients: int = 90) -> Callable[[RunningNode], None]:
    until, clients_until = NOW + days * DAY_MS, NOW + clients * DAY_MS
    tls = TlsStatus(not_after_ms=until, client_ca_not_after_ms=clients_until, error=error)
    return lambda facts: facts.status.tls.CopyFrom(tls)


def pythons(*versions):
    def change(facts):
        for member, version in zip(facts.status.members, versions, strict=True):
            member.status.python = version

    return change


def held(**member):
    members = [{"id": 2, **member}]
    versions = VersionStatus(cluster_version=1, cluster_version_max=2, members=members)
    return lambda facts: facts.status.versions.CopyFrom(versions)


RUNNING: list[tuple[Callable[[RunningNode], None], str, str, str]] = [
    (reason("unhealthy"), "no quorum", FAIL, "the text"),
    (reason("read_only"), "no quorum", FAIL, "the text"),
    (reason("degraded"), "no quorum", WARN, "the text"),
    (voters(1), "voters", WARN, "there is one voter"),
    (voters(1, 2), "voters", WARN, "2 voters tolerate no more failures than 1"),
    (held(cluster_version_max=1, obstacle="runs raftd 0.1.0"),
     "cluster version", WARN, "cluster version 1 of 2; held back: node 2 runs raftd 0.1.0"),
    (held(cluster_version_max=2, obstacle="has max-cluster-version 1"),
     "cluster version", WARN, "node 2 has max-cluster-version 1"),
    (lambda facts: setattr(facts.status.members[1].status, "version", "0.9"),
     "versions", WARN, "2 run 0.9, 1,3 run 1.0"),
    (lambda facts: setattr(facts.status.members[2].status, "now_ms", NOW + 5000),
     "clocks", WARN, "node 3 2027-01-15 08:00:05"),
    (pythons("cpython 3.11.2", "cpython 3.13.0", "cpython 3.11.2"),
     "python", WARN, "cpython 3.11.2 on 1,3; cpython 3.13.0 on 2"),
    (lambda facts: facts.status.counters.update({"damaged_frames": 2}),
     "network", WARN, "2 frames from other members were damaged"),
    (loopback, "addresses", FAIL, "localhost:7001 is an address of this host"),
    (setting("raft.election_timeout", "20ms"), "timeouts", WARN, "less than ten times"),
    (set_("status.storage.fsync_p99_ms", 80.0), "disk speed", WARN, "p99 80ms"),
    (set_("status.storage.free_bytes", 1 << 20), "disk room", WARN, "1.0MiB free"),
    (set_("status.storage.quota_bytes", (1 << 20) + 1), "disk room", WARN, "the quota is"),
    (set_("files_max", 1024), "files", WARN, "1024 files"),
    (certificate(20), "tls", WARN, "the certificate expires in 20 days"),
    (certificate(-1), "tls", WARN, "the certificate has expired"),
    (certificate(90, clients=20), "tls", WARN, "the client CA certificate expires in 20 days"),
    (certificate(90, "no such file"), "tls", FAIL, "newer TLS files are not used: no such file"),
    (setting("listen.insecure_peers", "true"), "tls", WARN, "unencrypted"),
    (setting("storage.fsync", "unsafe-never"), "safety", FAIL, "before they are durable"),
    (setting("raft.pre_vote", "false"), "safety", WARN, "PreVote is off"),
    (lambda facts: facts.status.counters.update({"refused_connection_bad_frame": 3}),
     "refused", WARN, "3 connections refused since the start: bad_frame"),
    (lambda facts: facts.status.limits.MergeFrom(type(facts.status.limits)(apply_lag=20_000)),
     "load", WARN, "20000 committed entries"),
]  # fmt: skip


@pytest.mark.parametrize(
    ("change", "check", "state", "text"), RUNNING, ids=[f"{c[1]}: {c[3]}" for c in RUNNING]
)
def test_a_running_node(
    change: Callable[[RunningNode], None], check: str, state: str, text: str
) -> None:
    facts = well()
    change(facts)
    (first, *_) = [finding for finding in check_running(facts) if finding.state != OK]
    assert (first.check, first.state) == (check, state)
    assert text in first.text
    assert first.advice


def test_a_member_that_runs_no_code_of_its_user_may_have_any_python() -> None:
    facts = well()
    pythons("cpython 3.11.2", "", "cpython 3.11.2")(facts)
    assert worst(check_running(facts)) == OK


DATA = {"id": 1, "cluster_id": "9f0c"}
START = "systemctl start raftd@1"


def stopped(status: int, reason: str, advice: str = "") -> dict[str, Any]:
    return {
        "time_ms": int(time.time() * 1000),
        "status": status,
        "reason": reason,
        "advice": advice,
    }


DOWN: dict[str, tuple[DownNode, str, str]] = {
    "never started": (DownNode(), "no answer", "raftctl demo"),
    "several nodes here": (DownNode(others=["/srv/1/data"]), "has nodes in", "doctor --id N"),
    "stopped": (DownNode(start=START, data=DATA), "Nothing keeps it", START),
    "asked to stop": (
        DownNode(start=START, data=DATA, stopped=stopped(0, "SIGTERM")), "Nothing keeps it", START
    ),
    "asked to stop, data not known": (
        DownNode(start=START, stopped=stopped(0, "SIGTERM")), "no answer", START
    ),
    "wrong settings": (
        DownNode(start=START, settings=["/etc/raftd/1.toml: raft.heartbeet is unknown"], data=DATA),
        "heartbeet", f"correct that, then {START}",
    ),
    "unreadable key": (
        DownNode(start=START, settings=["cannot read the key: Permission denied"], data=DATA),
        "the key", f"correct that, then {START}",
    ),
    "lost data": (
        DownNode(start=START, data_code="MISSING", data_dir="/data",
             stopped=stopped(4, "DATA_LOST", Code.DATA_LOST.facts.hint)),
        "DATA_LOST", Code.DATA_LOST.facts.hint,  # It must not be started with what it has.
    ),
    "unmounted disk": (
        DownNode(start=START, data_code="MISSING", data_dir="/d"), "no data in /d", "mount its disk"
    ),
    "corrupt data": (
        DownNode(start=START, data_code="CORRUPT", data_text="a block is damaged"),
        "damaged", "member replace",
    ),
    "full disk": (
        DownNode(start=START, data=DATA, stopped=stopped(74, "No space left")),
        "No space left", f"correct that; then {START}",
    ),
    "another cluster's data": (
        DownNode(start=START, data=DATA, stopped=stopped(4, "made with another --cluster-token")),
        "another --cluster-token", f"correct that; then {START}",
    ),
    "another user": (DownNode("PERMISSION", "no permission"), "no permission", "raftctl as root"),
    "a stopped process": (DownNode("TIMEOUT", pid=7, process="T"), "stopped", "kill -CONT 7"),
    "a disk that hangs": (DownNode("TIMEOUT", pid=7, process="D"), "its disk", "dmesg"),
    "runs without a socket": (
        DownNode(start=START, data_code="LOCKED", data_text="process 7 uses it"), "7", "is running"
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", DOWN)
def test_a_node_that_does_not_answer(name: str) -> None:
    facts, text, advice = DOWN[name]
    facts.text = facts.text or "no answer."
    first = check_down(facts)[0]
    assert first.state == FAIL
    assert text in first.text
    assert advice in first.advice
    # No advice creates a new cluster.
    assert "--peers" not in first.advice


def test_the_only_service_of_a_host_is_meant(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(doctor, "SERVICES", f"{tmp_path}/[1-9]*")
    session, error = Session(Settings()), CtlError(Code.CONNECT, "no raftd runs on this host.")
    for node, text in (("987654", f"no data in {tmp_path}/987654/data"), ("8", "nodes in")):
        (tmp_path / node).mkdir()
        assert text in doctor._inspect_host(session, error, None, None)[0].text


@pytest.mark.long
def test_a_service_may_have_variables_only(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(
        doctor, "UNIT_SETTINGS", (f"{tmp_path}/{{}}.toml", f"{tmp_path}/raftd-{{}}")
    )
    session, error = Session(Settings(id=8)), CtlError(Code.CONNECT, "no raftd runs on this host.")
    for variables, text in (("RAFTD_CONFIG=\nRAFTD_HEARTBEET=1s", "BEET"), ("", "8.toml: No such")):
        (tmp_path / "raftd-8").write_text(variables)
        assert text in doctor._inspect_host(session, error, None, None)[0].text


def test_a_service_is_known_by_its_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(doctor, "SERVICES", f"{tmp_path}/data/[1-9]*")
    monkeypatch.setattr(doctor, "UNIT_SETTINGS", (f"{tmp_path}/{{}}.toml", f"{tmp_path}/none"))
    monkeypatch.setattr(doctor, "UNITS", (tmp_path,))
    (tmp_path / "data/987654").mkdir(parents=True)
    file = tmp_path / "987654.toml"
    file.write_text("wrong")
    session, error = Session(Settings()), CtlError(Code.CONNECT, "no raftd runs on this host.")
    assert "start raftd@987654" in doctor._inspect_host(session, error, file, None)[0].advice


def test_a_node_that_waits_to_be_added_knows_no_cluster_version() -> None:
    status = StatusReply(id=4, versions=VersionStatus(cluster_version=1, cluster_version_max=4))
    assert "cluster version" not in {one.check for one in check_running(RunningNode(status))}


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """Return the settings file of an enabled service whose volume is not mounted."""
    monkeypatch.setattr(doctor, "SERVICES", f"{tmp_path}/volume/[1-9]*")
    monkeypatch.setattr(doctor, "UNIT_SETTINGS", (f"{tmp_path}/{{}}.toml", f"{tmp_path}/variables"))
    monkeypatch.setattr(doctor, "UNITS", (f"{tmp_path}/raftd@.service",))
    (tmp_path / "raftd@.service").touch()
    (tmp_path / "multi-user.target.wants").mkdir()
    (tmp_path / "multi-user.target.wants/raftd@8.service").symlink_to("../raftd@.service")
    (tmp_path / "variables").write_text(
        f"RAFTD_DATA_DIR={tmp_path}/volume/8/data\nRAFTD_ADMIN_SOCKET={tmp_path}/8.sock"
    )
    (tmp_path / "8.toml").write_text(f"cluster.peers.8 = '127.0.0.1:{free_port()}'")
    return tmp_path / "8.toml"


@pytest.mark.long
def test_a_service_is_known_without_its_volume(service: Path) -> None:
    session, error = Session(Settings()), CtlError(Code.CONNECT, "no raftd runs on this host.")
    for file in (service, None):
        assert "mount its disk" in doctor._inspect_host(session, error, file, None)[0].advice


def test_a_service_would_not_start_on_another_directory(service: Path) -> None:
    session, error = Session(Settings(id=8)), CtlError(Code.CONNECT, "no raftd runs on this host.")
    own, other = service.parent / "volume/8/data", service.parent / "other"
    assert f"{own}, not {other}" in doctor._inspect_host(session, error, None, other)[0].text
    other.symlink_to(own)
    assert doctor._inspect_host(session, error, None, other)[0].check == "data"


def inspected(node: int | None = None, file: Path | None = None) -> list[Finding]:
    error = CtlError(Code.CONNECT, "no raftd runs on this host.")
    return doctor._inspect_host(Session(Settings(id=node)), error, file, None)


def test_a_user_without_rights_is_sent_to_root(
    service: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, listdir = service.parent / "volume/8/data", os.listdir
    data.mkdir(parents=True)
    for hidden in (service, service.with_name("variables")):
        hidden.unlink()

    def denied(path: Path) -> list[str]:
        if Path(path) == data:
            raise PermissionError(errno.EACCES, "Permission denied")
        return listdir(path)

    monkeypatch.setattr(os, "listdir", denied)
    monkeypatch.setattr(doctor.paths, "find_socket", lambda _: f"{service.parent}/8.sock")
    for findings in (inspected(), inspected(8), inspected(file=service)):
        assert "as root" in findings[0].advice


def test_a_folder_that_was_set_aside_is_not_a_service(service: Path) -> None:
    (service.parent / "volume/8.old").mkdir(parents=True)
    assert "mount its disk" in inspected()[0].advice


def test_a_start_with_wrong_settings_hides_no_missing_volume(service: Path) -> None:
    service.with_name("8.sock.stopped").write_text(json.dumps(stopped(2, "not valid TOML")))
    assert [one.check for one in inspected()] == ["stopped", "data", "raftd"]


def test_wrong_settings_are_reported_once() -> None:
    facts = DownNode(settings=["a typo"], data=DATA, stopped=stopped(2, "a typo"))
    assert [one.check for one in check_down(facts)] == ["settings", "raftd"]


@pytest.mark.parametrize(("join", "state"), [("", WARN), ("10.0.0.2:7001", OK)])
def test_a_node_that_joins_creates_no_cluster_from_its_peers(join, state):
    facts = well()
    facts.settings = {"cluster.bootstrap": "auto", "cluster.peers": "2=10.0.0.2:7001"}
    facts.next_values = {"cluster.join": join}
    assert [(each.check, each.state) for each in check_settings(facts)] == [("bootstrap", state)]


def test_settings_that_cannot_be_read_in_time_are_a_finding(tmp_path, monkeypatch):
    os.mkfifo(pipe := tmp_path / "raftd.toml")
    monkeypatch.setattr(doctor, "CHECK_SECONDS", 0.1)
    settings = doctor._inspect_settings(["--config", str(pipe)], {}, facts := DownNode())
    (problem,) = facts.settings
    assert "may be a pipe" in problem
    assert not settings


@pytest.mark.parametrize(("mode", "code"), [(0o2775, "MISSING"), (0o1777, "PRECONDITION")])
def test_a_new_volume_is_empty_unless_a_start_refuses_it(tmp_path, mode, code):
    (tmp_path / "lost+found").mkdir()
    (tmp_path / ".keep").touch()
    tmp_path.chmod(mode)
    doctor._inspect_data(tmp_path, facts := DownNode())
    assert facts.data_code == code
    assert tmp_path.stat().st_mode & 0o7777 == mode


def test_a_directory_that_has_lost_its_database_is_still_kept_private(tmp_path):
    (tmp_path / "identity.json").write_text("{}")
    tmp_path.chmod(0o777)
    doctor._inspect_data(tmp_path, facts := DownNode())
    mode = 0o700 if os.geteuid() else 0o770  # A node may use root's directory through its group.
    assert (facts.data_code, tmp_path.stat().st_mode & 0o777) == ("CORRUPT", mode)


def test_damage_does_not_hide_that_the_data_is_another_nodes():
    facts = DownNode(node=2, data=DATA, damage="a bad block", stopped=stopped(9, "a bad block"))
    damage, owner, _ = check_down(facts)
    assert damage.text == "a bad block"
    assert "not of node 2" in owner.text


def test_the_output_of_a_state_machine_hides_no_problem(short_dir):
    (short_dir / "noisy.py").write_text(
        "import atexit, json, os\n"
        "os.write(1, bytes([255]))\n"
        "atexit.register(print, json.dumps({'problems': []}))\n"
    )
    (package := short_dir / "noisy-1.dist-info").mkdir()
    (package / "METADATA").write_text("Name: noisy\nVersion: 1\n")
    (package / "entry_points.txt").write_text("[raftd.state_machine]\nnoisy = noisy:Missing\n")
    flags = ["--id=1", "--bootstrap=never", "--state-machine=noisy"]
    flags += [f"--peers=1=127.0.0.1:{free_port()}", f"--data-dir={short_dir}/data"]
    flags += [f"--admin-socket={short_dir}/s"]
    doctor._inspect_settings(flags, {"PYTHONPATH": str(short_dir)}, facts := DownNode())
    no_data, no_class = facts.settings
    assert "holds no data" in no_data
    assert "no attribute 'Missing'" in no_class
