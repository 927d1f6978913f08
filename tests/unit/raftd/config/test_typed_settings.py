"""Settings as people type and save them, and --check-config against a real start."""

import errno
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftctl.ports import free_port
from raftd.check_config import check_restart, check_start
from raftd.cli import main
from raftd.config.daemon_config import ConfigError, load
from raftd.storage.damage import record_damage
from raftd.storage.data_dir import Folders
from raftwire.limits import COUNT_MAX
from tests.harness.processes import environment, running_cluster

BASE = {"node_id": "1", "peers": "1=127.0.0.1:7001"}
FILE = '# café\n[node]\nid = 1\n[cluster]\npeers = "1=127.0.0.1:7001"\n[log]\nlevel = "error"\n'

DATA = Folders(Path("data"), Path("data/db"))


def settings(**flags):
    return load(BASE | flags, {})


@pytest.mark.parametrize(
    ("name", "typed", "clean"),
    [
        ("quota", "1.5GiB", "1536MiB"),
        ("quota", "10Gi", "10GiB"),
        ("quota", 1e9, "1GB"),
        ("history_age", "1h30m", "90m"),
        ("history_age", "7d", "168h"),
        ("history_age", 0, "0s"),
        ("history_entries", 1e6, "1_000_000"),
        ("log_level", "INFO", "info"),
        ("log_level", "Warn\r", "warning"),
        ("fsync", "unsafe_never", "unsafe-never"),
        ("pre_vote", "False\r", "false"),
        ("pre_vote", 0, "false"),
        ("metrics_listen", ":7080", "0.0.0.0:7080"),
        ("metrics_listen", "http://localhost:7080/", "localhost:7080"),
        ("peers", " 1 = 127.0.0.1:7001, ", "1=127.0.0.1:7001"),
    ],
)
def test_a_value_parses_like_its_canonical_form(name, typed, clean):
    assert settings(**{name: typed}).shown() == settings(**{name: clean}).shown()


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"quota": "1,5GiB"}, "comma"),
        ({"heartbeat": 100}, '"100ms"'),
        ({"admin_mode": 660}, "in quotes"),
        ({"peers": "1=http://127.0.0.1:7001"}, "without http://"),
        ({"metrics_listen": "https://localhost:7080"}, "without TLS"),
        ({"metrics_listen": "http://localhost:7080/metrics"}, "has a path"),
        ({"metrics_listen": ":7001"}, "both use port 7001"),
        ({"metrics_listen": "[::]:7001"}, "both use port 7001"),
        ({"client_listen": "https://localhost:1", "insecure_clients": True}, "served as http://"),
        ({"data_dir": "~nobody-at-all/data"}, "no such user"),
    ],
)
def test_an_error_names_the_cause(flags, words):
    with pytest.raises(ConfigError, match=words):
        settings(**flags)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--election-timeout", "2m"], "without a leader for as long"),
        (["--history-entries", "10000000000"], f"lowered to {COUNT_MAX}"),
        (["--client-ca", "x"], "no effect without --client-listen"),
        (["--cluster-token", "blue\r"], "white space"),
        (["--data-dir", '"/data"'], "quotes are part of it"),
        (["--data-dir", "$HOME/data"], "not expanded"),
        (["--quota", "1GiB", "--quota", "2GiB"], "more than once; 2GiB is used"),
        (["--config", ""], "names no file"),
    ],
)
def test_a_released_reading_stays_with_a_warning(arguments, words):
    ran = CliRunner().invoke(
        main, ["--id=1", "--peers=1=localhost:1", "--print-config", *arguments]
    )
    assert ran.exit_code == 0
    assert words in ran.stderr


def test_clean_settings_have_no_warning():
    assert settings(quota="1GiB", data_dir="/data").warnings == ()


def test_clients_are_told_the_advertised_url():
    port = {"client_listen": "127.0.0.1:2379", "insecure_clients": True}
    assert settings(**port, client_advertise="http://db:80/").client_url == "http://db:80"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_files_of_any_editor(tmp_path, encoding, newline):
    (tmp_path / "toml").write_text(FILE, encoding, newline=newline)
    assert load({}, {}, tmp_path / "toml").shown() == settings(log_level="error").shown()
    (tmp_path / "peers").write_text("# one\n1 = 127.0.0.1:7001\n", encoding, newline=newline)
    assert settings(peers=f"@{tmp_path}/peers").shown() == settings().shown()


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (FILE.encode("latin-1"), "line 1 is not UTF-8"),
        (b"[raft]\nheartbeat = 100ms\n", 'write heartbeat = "100ms"'),
        (b"[raft]\npre_vote = True\n", "write pre_vote = true"),
        ("[log]\nlevel = “info”\n".encode(), "left double quotation mark"),
        (b"node:\n  id: 1\n", "not YAML"),
    ],
)
def test_a_mistake_in_the_file_is_named(tmp_path, data, words):
    (tmp_path / "toml").write_bytes(data)
    with pytest.raises(ConfigError, match=words):
        load({}, {}, tmp_path / "toml")


# --- --check-config ---------------------------------------------------------------------------


@pytest.fixture(scope="module")
def stopped():
    with running_cluster(1, "--cluster-token", "blue") as cluster:
        node = cluster[1]
        arguments = [*node.arguments, "--id=1", f"--admin-socket={node.socket}"]
        arguments.append(f"--data-dir={node.data_dir}")
        assert check(*arguments).exit_code == 0, "a running node's own ports are no problem"
        node.terminate()
        assert check(*arguments).exit_code == 0
        yield node.folder, arguments


def check(*arguments):
    return CliRunner().invoke(main, [*arguments, "--check-config"])


MANY = ",".join(f"{n}=127.0.0.1:{n}" for n in range(2, 71))
REFUSED = {
    "at most 64": ["--data-dir={}/new", f"--peers={MANY}"],
    "no state machine named 'KV'": ["--data-dir={}/new", "--state-machine=KV"],
    "runs the state machine 'log'": ["--state-machine=kv"],
    "another --cluster-token": ["--cluster-token=green"],
    "belongs to node 1": ["--id=2", "--peers=2=127.0.0.1:{free}"],
    "is not a socket": ["--admin-socket={}/1.log"],
    "other users can change": ["--admin-socket={}/shared/s"],
    "is not a file to write to": ["--log-file={}"],
    "is in use": ["--metrics-listen=127.0.0.1:{taken}"],
}


@pytest.mark.parametrize("start", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("words", REFUSED)
def test_check_config_refuses_what_a_start_would(stopped, words, start):
    folder, arguments = stopped
    (folder / "shared").mkdir(exist_ok=True)
    (folder / "shared").chmod(0o777)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        ports = {"taken": taken.getsockname()[1], "free": free_port()}
        arguments = [*arguments, *(each.format(folder, **ports) for each in REFUSED[words])]
        ran = check(*arguments)
        assert (ran.exit_code, words in ran.stderr) == (2, True), ran.stderr
        if start:
            command = [sys.executable, "-m", "raftd", *arguments]
            assert subprocess.run(command, env=environment(), timeout=60, check=False).returncode


@pytest.mark.parametrize("pid", ["", "1"], ids=["stopped", "pid reused"])
@pytest.mark.parametrize("lost", ["db", "db/CURRENT"])
def test_check_config_sees_that_the_database_is_gone(stopped, tmp_path, lost, pid):
    *arguments, data_dir = stopped[1]
    arguments.append("--cluster-token=")  # To compare a token, the check opens the database.
    copy = shutil.copytree(data_dir.removeprefix("--data-dir="), tmp_path / "copy")
    assert check(*arguments, f"--data-dir={copy}").exit_code == 0
    (copy / lost).rename(tmp_path / "aside")
    (copy / "LOCK").write_text(pid)
    ran = check(*arguments, f"--data-dir={copy}")
    assert (ran.exit_code, "is gone" in ran.stderr) == (2, True), ran.stderr


def test_check_config_sees_an_unfinished_recovery(stopped, tmp_path):
    *arguments, data_dir = stopped[1]
    copy = shutil.copytree(data_dir.removeprefix("--data-dir="), tmp_path / "copy")
    (copy / "recovering.json").write_text("{}")
    ran = check(*arguments, f"--data-dir={copy}")
    assert (ran.exit_code, "recover apply again" in ran.stderr) == (2, True), ran.stderr


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("metrics_listen", "localhost:{port}", "both use port"),
        ("metrics_listen", "127.0.0.2:{port}", None),
        ("log_file", "socket", "--log-file"),
        ("log_file", "link-to-lost-folder", "--log-file"),
        ("log_file", "loop", "--log-file"),
        ("log_file", "link-to-new-file", None),
    ],
)
def test_the_checks_resolve_names_as_a_start_does(tmp_path, monkeypatch, name, value, words):
    monkeypatch.chdir(tmp_path)
    links = {"link-to-lost-folder": "lost/log", "loop": "loop", "link-to-new-file": "log"}
    for link, target in links.items():
        (tmp_path / link).symlink_to(target)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind("socket")
    port = free_port()
    flags = {"peers": f"1=127.0.0.1:{port}", "data_dir": "data", "admin_socket": "s"}
    edited = settings(**flags, **{name: value.format(port=port)})
    for problems in (check_start(edited), check_restart(settings(**flags), edited, None, DATA, [])):
        assert len(problems) == bool(words), problems
        assert all(words in problem for problem in problems)


def test_check_config_refuses_data_that_was_found_damaged(stopped):
    folder, arguments = stopped
    record_damage(folder / "1", "a table is damaged")
    assert "a table is damaged" in check(*arguments).stderr


def test_an_address_that_the_host_has_lost_prevents_a_restart(tmp_path, monkeypatch):
    def lost(*_):
        raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")

    monkeypatch.chdir(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as own:
        peers = f"1=127.0.0.1:{own.getsockname()[1]}"
        running = settings(peers=peers, data_dir="data", admin_socket="s")
        assert check_restart(running, running, None, DATA, [running.listen]) == []
        monkeypatch.setattr(socket.socket, "bind", lost)
        (problem,) = check_restart(running, running, None, DATA, [running.listen])
        assert "cannot listen on --listen" in problem
