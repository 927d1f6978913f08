"""Real nodes in difficult environments: lost sockets, slow DNS, other users, foreign variables."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from raftd.config.daemon_config import load
from tests.harness.ctl import run_ctl
from tests.harness.processes import Cluster, environment, wait_for

ROOT_ONLY = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to become another user")


def test_an_admin_socket_that_was_removed_is_created_again() -> None:
    with Cluster(1) as cluster:
        cluster.start()
        node = cluster[1]
        with node.client() as open_client:
            open_client.status()
            node.socket.unlink()
            wait_for("the socket", node.socket.exists)
            with node.client() as client:
                client.propose(b"x")
            open_client.propose(b"an open connection is still served")
        # Another file in its place is not replaced.
        node.socket.unlink()
        node.socket.write_text("mine")
        wait_for("the warning", lambda: "admin socket missing" in node.last_lines())
        assert node.socket.read_text() == "mine"
        node.socket.unlink()
        wait_for("the socket", lambda: node.socket.is_socket() and node.status() is not None)


def test_a_node_stops_at_once_during_a_slow_name_lookup(tmp_path: Path) -> None:
    begun = tmp_path / "begun"
    (tmp_path / "sitecustomize.py").write_text(f"""
import pathlib, socket, time
look_up = socket.getaddrinfo

def slow(host, *more, **keywords):
    if host == "gone.example":
        pathlib.Path({str(begun)!r}).touch()
        time.sleep(120)
    return look_up(host, *more, **keywords)

socket.getaddrinfo = slow
""")
    with Cluster(1) as cluster:
        node = cluster[1]
        node.variables["PYTHONPATH"] = f"{tmp_path}{os.pathsep}{environment()['PYTHONPATH']}"
        node.arguments = [
            "--peers",
            f"1={node.address},2=gone.example:7001",
            "--loop",
            "asyncio",
            "--insecure-peers",
        ]
        node.start()
        wait_for("the lookup", begun.exists)
        wait_for("the node to answer", lambda: node.status() is not None)
        assert node.terminate() == 0


def test_variables_that_kubernetes_sets_are_ignored() -> None:
    names = ["PORT", "SERVICE_HOST", "SERVICE_PORT_PEERS", "PORT_7001_TCP_ADDR", "PEERS_PORT"]
    environ = {f"RAFTD_{name}": "tcp://10.0.0.1:7001" for name in names}
    assert load({"node_id": "1", "peers": "1=127.0.0.1:1"}, environ).node_id == 1


@pytest.mark.long
def test_each_line_in_the_journal_has_its_priority(tmp_path: Path) -> None:
    """systemd names the journal in JOURNAL_STREAM if it is the standard error."""
    file = tmp_path / "journal"
    code = (
        "import os, runpy, sys; s = os.fstat(2); "
        "os.environ['JOURNAL_STREAM'] = f'{s.st_dev}:{s.st_ino}'; "
        "runpy.run_module('raftd', run_name='__main__', alter_sys=True)"
    )

    def run(*arguments: str) -> int:
        with file.open("w") as journal:
            return subprocess.run(
                [
                    sys.executable,
                    "-c",
                    code,
                    "--id",
                    "1",
                    "--data-dir",
                    str(tmp_path / "data"),
                    "--admin-socket",
                    str(tmp_path / "1.sock"),
                    *arguments,
                ],
                env=environment(),
                stderr=journal,
                timeout=60,
                check=False,
            ).returncode

    assert run("--bootstrap", "never", "--peers", "1=127.0.0.1:1") == 4
    assert file.read_text().startswith('<2>{"')
    # Another user with access to the directory may have put a link in the place of the note.
    other, note = tmp_path / "other", tmp_path / "1.sock.stopped"
    other.touch()
    note.unlink()
    note.symlink_to(other)
    # After this exit status systemd does not start the service again.
    for wrong in (
        ["--heartbeat", "soon"],
        ["--admin-group", "no-such-group"],
        ["--log-file", "/x/y"],
    ):
        assert run("--peers", "1=127.0.0.1:1", *wrong) == 2
        assert file.read_text().startswith(f"<3>raftd: {wrong[0]}")
    # raftctl reports why the node stopped.
    assert "It stopped because: --log-file" in run_ctl("-s", f"{tmp_path}/1.sock", "status").err
    assert other.read_text() == ""


@ROOT_ONLY
def test_commands_of_root_keep_the_owner_of_the_data(tmp_path: Path) -> None:
    with Cluster(1) as cluster:
        cluster.start()
        backup, new = tmp_path / "backup", cluster.folder / "new"
        assert run_ctl("-s", str(cluster[1].socket), "snapshot", "save", str(backup)).code == 0
        assert backup.stat().st_mode & 0o077 == 0
        new.mkdir()
        os.chown(new, 65534, 65534)
        cluster[1].terminate()
        data = cluster[1].data_dir
        cluster.folder.chmod(0o755)
        for path in (data, *data.rglob("*")):
            os.chown(path, 65534, 65534)
        # Not forked: an import after the switch to the owner may fail.
        ran = run_ctl("offline", "info", "--data-dir", str(data), "--json", forks=False)
        assert ran.data["id"] == 1
        assert run_ctl("offline", "check", "--data-dir", str(data), forks=False).code == 0
        assert {path.stat().st_uid for path in (data, *data.rglob("*"))} == {65534}
        peers = f"1={cluster[1].address}"
        line = ["snapshot", "restore", str(backup), "--id", "1", "--peers", peers]
        assert run_ctl(*line, "--data-dir", str(new / "data"), forks=False).code == 0
        assert {path.stat().st_uid for path in new.rglob("*")} == {65534}


@pytest.mark.long
@ROOT_ONLY
def test_unreadable_settings_are_reported_in_one_line(tmp_path: Path) -> None:
    file = tmp_path / "1.toml"
    # Imported first, as the user may not be able to read this Python installation.
    imports = "import os, tomllib, raftd.check_config, raftd.cli"
    code = f"{imports}; os.setuid(65534); raftd.cli.main()"
    for mode, text in ((0o600, ""), (0o644, f'[node]\nid = 1\ndata_dir = "{tmp_path}/data"\n')):
        file.write_text(text + '[cluster.peers]\n1 = "127.0.0.1:1"\n')
        file.chmod(mode)
        done = subprocess.run(
            [sys.executable, "-c", code, "--config", str(file), "--check-config"],
            env=environment(),
            capture_output=True,
            text=True,
            cwd="/",
            check=False,
        )
        assert done.returncode == 2
        assert done.stderr.startswith("raftd: "), done.stderr
        assert len(done.stderr.splitlines()) == 1
