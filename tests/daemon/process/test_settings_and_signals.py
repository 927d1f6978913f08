"""Settings, signals, log and events of a running raftd."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftd.storage.data_dir import check_name
from raftd.storage.kvstore import DataDirError
from raftwire import AdminError, Code
from tests.harness.ctl import run_ctl
from tests.harness.processes import DEADLINE, Cluster, Node, environment, wait_for


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as one:
        one[1].arguments += ["--config", str(one.folder / "raftd.toml")]
        (one.folder / "raftd.toml").write_text("")
        one.start()
        yield one


@pytest.fixture
def node(cluster: Cluster) -> Iterator[Node]:
    yield cluster[1]
    configure(cluster[1], "")
    with cluster[1].client() as client:
        client.reload()


def configure(node: Node, text: str) -> None:
    (node.folder / "raftd.toml").write_text(text)


def lines(path: Path) -> list[dict[str, Any]]:
    found = []
    for line in path.read_text().splitlines():
        if line.startswith("{"):
            found.append(json.loads(line))
    return found


def logged(node: Node, event: str, path: Path | None = None) -> list[dict[str, Any]]:
    return [line for line in lines(path or node.log_path) if line["event"] == event]


def test_log_lines_have_node_term_and_index(cluster: Cluster) -> None:
    with cluster[1].client() as client:
        client.loglevel("debug")
        client.loglevel("info")
    found = logged(cluster[1], "log level set")[-1]
    assert found["node"] == 1
    assert found["term"] >= 2
    assert found["index"] >= 2
    assert found["level"] in ("info", "debug")


def test_a_reload_names_changed_settings_and_those_that_need_a_restart(node: Node) -> None:
    configure(node, '[limits]\nmax_entry_bytes = "1KiB"\n[raft]\nheartbeat = "50ms"\n')
    with node.client() as client:
        client.propose(b"x" * 4096)
        reply = client.reload()
        assert list(reply.changed) == ["limits.max_entry_bytes"]
        assert list(reply.needs_restart) == ["raft.heartbeat"]
        with pytest.raises(AdminError) as refused:
            client.propose(b"x" * 4096)
        assert refused.value.code == Code.TOO_LARGE
        items = {item.key: item for item in client.config().items}
    assert items["limits.max_entry_bytes"].value == "1KiB"
    assert items["limits.max_entry_bytes"].origin == f"file {node.folder / 'raftd.toml'}"
    assert items["limits.max_entry_bytes"].reloadable
    # The value in force is shown, not that of the file.
    assert items["raft.heartbeat"].value == "100ms"
    assert not items["raft.heartbeat"].reloadable
    assert items["node.id"].origin == "flag"


def test_wrong_settings_are_refused_and_change_nothing(node: Node) -> None:
    configure(node, '[limits]\nmax_pendign = 1\nmax_entry_bytes = "2KiB"\n')
    with node.client() as client:
        with pytest.raises(AdminError) as refused:
            client.reload()
        assert "did you mean limits.max_pending?" in refused.value.message
        assert "--check-config" in refused.value.hint
        client.propose(b"x" * 4096)


def test_sighup_reloads_and_sigusr1_dumps(node: Node) -> None:
    configure(node, '[log]\nlevel = "debug"\n')
    before = len(logged(node, "settings reloaded"))
    node.signal(signal.SIGHUP)
    wait_for("the reload", lambda: len(logged(node, "settings reloaded")) > before)
    assert logged(node, "settings reloaded")[-1]["changed"] == ["log.level"]
    with node.client() as client:
        assert client.loglevel().level == "debug"
    node.signal(signal.SIGUSR1)
    wait_for("the dump", lambda: bool(logged(node, "dump")))
    text = logged(node, "dump")[-1]["text"]
    assert "leader of 1 voters, term" in text
    assert "tasks" in text
    # The stacks of the threads are written even if the event loop is blocked.
    assert "most recent call first" in node.log_path.read_text()
    assert node.running


def test_a_bad_file_on_sighup_is_logged(node: Node) -> None:
    configure(node, "[log\n")
    before = len(logged(node, "settings not reloaded"))
    node.signal(signal.SIGHUP)
    wait_for("the log line", lambda: len(logged(node, "settings not reloaded")) > before)
    assert "not valid TOML" in logged(node, "settings not reloaded")[-1]["reason"]
    assert node.running


def test_a_temporary_log_level_ends_with_the_level_of_the_settings(node: Node) -> None:
    with node.client() as client:
        # Two overlap: at the end the level is that of the settings, not that of the first.
        client.loglevel("debug", for_ms=60_000)
        reply = client.loglevel("error", for_ms=50)
        assert (reply.previous, reply.level) == ("debug", "error")
        wait_for("the level", lambda: client.loglevel().level == "info")
        with pytest.raises(AdminError) as refused:
            client.loglevel("chatty")
    assert "there are debug" in refused.value.message


def test_a_reload_reopens_the_log_file(node: Node) -> None:
    first = node.folder / "raftd.log"
    configure(node, f'[log]\nfile = "{first}"\n')
    with node.client() as client:
        client.reload()
        client.loglevel("info")
        assert logged(node, "log level set", first)
        first.rename(node.folder / "raftd.log.1")
        client.reload()
        client.loglevel("info")
    assert logged(node, "log level set", first)
    configure(node, '[log]\nfile = "/nowhere/raftd.log"\n')
    with node.client() as client, pytest.raises(AdminError) as refused:
        client.reload()
    assert "/nowhere/raftd.log" in refused.value.message
    # What a full disk does not take goes to standard error.
    configure(node, '[log]\nfile = "/dev/full"\n')
    said = len(node.log_path.read_text())
    with node.client() as client:
        client.reload()
        client.loglevel("info")
    wait_for("the line", lambda: "log level set" in node.log_path.read_text()[said:])
    assert "Traceback" not in node.log_path.read_text()[said:]


def test_events_are_numbered_and_followed(node: Node) -> None:
    with node.client() as client:
        events = list(client.events())
        assert [event.sequence for event in events] == list(range(1, len(events) + 1))
        kinds = {event.message: event.kind for event in events}
        assert kinds["serving"] == "life"
        assert kinds["leader"] == "election"
        assert kinds["configuration"] == "config"
        followed = client.events(since=events[-1].sequence, follow=True)
        client.loglevel("info")
        event = next(followed)
        assert (event.message, event.fields["level"]) == ("log level set", "info")
        assert event.sequence == events[-1].sequence + 1
        assert event.level == "info"
    # Events do not depend on the log level.
    with node.client() as client:
        client.loglevel("error")
        *_, last, by = client.events()
        assert (last.message, last.fields["level"]) == ("log level set", "error")
        # The request is logged with its user.
        assert (by.message, by.kind, by.fields["verb"]) == ("admin request", "security", "loglevel")
        client.loglevel("info")


def test_bootstrap_never_creates_no_data_directory() -> None:
    with Cluster(1, "--bootstrap", "never") as cluster:
        cluster[1].start()
        assert cluster[1].wait() == 4
        reason = logged(cluster[1], "raftd stops")[-1]["reason"]
        assert "--bootstrap never" in reason
        assert "member replace OLD NEW=HOST:PORT" in reason
        assert not cluster[1].data_dir.exists()
        cluster[1].arguments.remove("--bootstrap")
        cluster[1].arguments.remove("never")
        cluster.start()
        assert cluster[1].terminate() == 0
        cluster[1].start("--bootstrap", "never")
        cluster.settle()


@pytest.mark.skipif(sys.platform != "linux", reason="other systems refuse such names")
def test_data_at_a_path_that_is_not_utf_8_is_not_called_damaged() -> None:
    with Cluster(1) as cluster:
        node, odd = cluster[1], cluster.folder / os.fsdecode(b"caf\xe9")

        def is_refused() -> bool:
            node.start("--data-dir", str(odd))
            return node.wait() == 4 and "not UTF-8" in logged(node, "raftd stops")[-1]["reason"]

        assert is_refused()
        assert not odd.exists()
        cluster.start()
        with node.client(DEADLINE) as client:
            client.kv.put("k", "v")
        assert node.terminate() == 0
        node.data_dir.rename(odd)
        assert is_refused()
        assert "not UTF-8" in run_ctl("offline", "info", "--data-dir", str(odd)).err
        node.variables = {"LC_ALL": "C", "PYTHONUTF8": "0"}
        node.start("--data-dir", str(cluster.folder / os.fsdecode("café".encode())))
        assert node.wait() == 4
        assert "set PYTHONUTF8=1" in logged(node, "raftd stops")[-1]["reason"]
        node.data_dir.symlink_to(odd)
        cluster.start()
        with node.client(DEADLINE) as client:
            assert client.kv.get("k").value == b"v"


@pytest.mark.skipif(sys.platform != "linux", reason="other systems always use UTF-8")
@pytest.mark.parametrize("key", ["node.data_dir", "admin.socket", "tls.cert"])
def test_a_path_that_the_locale_cannot_encode_is_refused(key, tmp_path):
    file = tmp_path / "raftd.toml"
    file.write_text(f"{key} = '{tmp_path}/café'", encoding="utf-8")
    command = [sys.executable, "-m", "raftd", "--config", str(file), "--id", "1", "--check-config"]
    ran = subprocess.run(
        [*command, "--peers", "1=127.0.0.1:1"],
        env=environment() | {"LC_ALL": "C", "PYTHONUTF8": "0"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 2
    assert "set PYTHONUTF8=1" in ran.stderr


def test_the_locale_is_blamed_before_the_name_of_a_data_directory(monkeypatch):
    monkeypatch.setattr(sys, "getfilesystemencoding", lambda: "iso8859-1")
    with pytest.raises(DataDirError, match="set PYTHONUTF8=1"):
        check_name(Path("café"))
