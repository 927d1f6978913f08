"""A reload that fails changes no setting, and settings that would prevent a start are reported."""

import os
import signal
import socket
import subprocess
import sys

import pytest

from raftwire import AdminError
from tests.daemon.security.issuing import arguments, make_certificates
from tests.harness.ctl import on
from tests.harness.processes import DEADLINE, Cluster, environment, wait_for


def settings_of(client):
    return {item.key: (item.value, item.origin) for item in client.config().items}


def test_a_file_that_cannot_be_used_leaves_all_settings_as_they_were():
    with Cluster(1) as cluster:
        node, tls, file = cluster[1], cluster.folder / "tls", cluster.folder / "raftd.toml"
        make_certificates(tls, 1)
        file.write_text("[upgrade]\nmax_cluster_version = 1\n")
        node.arguments += [*arguments(tls, 1), "--config", str(file)]
        cluster.start()
        with node.client(30) as client:
            before = settings_of(client)
            for wrong in ('[tls]\ncrl = "missing.crl"', '[log]\nfile = "missing/log"'):
                # It also lifts the hold on the cluster version, which could not be undone.
                file.write_text(f'[limits]\nmax_entry_bytes = "1"\n{wrong}\n')
                with pytest.raises(AdminError, match=r"missing[./]"):
                    client.reload()
                client.propose(b"more than one byte")
                assert settings_of(client) == before
                status = client.status()
                assert status.versions.cluster_version == 1
                assert not status.tls.error
        assert '"settings reloaded"' not in node.log_path.read_text()


@pytest.mark.sample(1)
@pytest.mark.parametrize("named", [False, True], ids=["pipe", "fifo"])
def test_a_reload_keeps_settings_that_came_from_a_pipe(named):
    with Cluster(1) as cluster:
        node, write = cluster[1], "echo upgrade.max_cluster_version = 1"
        os.mkfifo(cluster.folder / "fifo")
        script = f'{write} >fifo & exec "$@" fifo' if named else f'exec "$@" <({write})'
        node.prefix = ["bash", "-c", script, "bash"]
        node.arguments.append("--config")
        cluster.start()
        with node.client(DEADLINE) as client:
            assert not client.reload().changed
            assert client.status().versions.cluster_version == 1


def findings_of(node, check):
    return [one for one in on(node, "--json", "doctor").data["findings"] if one["check"] == check]


def states_of(node, check):
    return [one["state"] for one in findings_of(node, check)]


def test_settings_with_which_the_node_would_not_start_are_reported():
    with Cluster(2) as cluster, socket.create_server(("127.0.0.1", 0)) as taken:
        node, file = cluster[1], cluster.folder / "raftd.toml"
        good = "[cluster]\ntoken = 'blue'\n"
        file.write_text(good)
        node.arguments += ["--config", str(file)]
        cluster[2].arguments += ["--cluster-token", "blue"]
        cluster.start()

        def reports(words):
            found = node.status().settings_problems
            assert len(found) <= 10
            return any(words in problem for problem in found) if words else not found

        for text, words in (
            ("[limits]\nmax_clients = 'many'", "limits.max_clients"),
            # A reload accepts these, because they only take effect at a restart.
            ("[tls]\nca = 'a'\ncert = 'b'\nkey = 'missing.key'", "missing.key"),
            ("[admin]\ngroup = 'no such group'\nmode = '0660'", "no such group"),
            (f"[http]\nlisten = '127.0.0.1:{taken.getsockname()[1]}'", "in use"),
            ("[cluster]\nstate_machine = 'kv'", "kv"),
            ("[cluster]\ntoken = 'green'", "--cluster-token"),
            ("[raft]\n" + "".join(f"key_{n} = 1\n" for n in range(100)), "key_0"),
            (good, ""),
        ):
            file.write_text(text)
            node.signal(signal.SIGHUP)
            wait_for(text, lambda words=words: reports(words))
        file.unlink()  # Noticed without a reload.
        wait_for("the missing file", lambda: reports("cannot read"))
        # First, because the advice of a warning may be a restart.
        finding, *others = on(cluster[2], "--json", "doctor").data["findings"]
        assert (finding["check"], finding["state"]) == ("next start", "fail")
        assert "next start" not in {other["check"] for other in others}
        assert "node 1 would not start again: cannot read" in finding["text"]
        with node.client(DEADLINE) as client:
            assert "raftd_settings_invalid 1\n" in client.metrics()
            os.mkfifo(file)  # Nobody writes to it.
            with pytest.raises(AdminError, match="has become a pipe"):
                client.reload()
            wait_for("the pipe", lambda: reports("has become a pipe"))
            file.unlink()
            file.write_text(good)
            wait_for("the correction", lambda: reports(""))
            assert "raftd_settings_invalid 0\n" in client.metrics()
        assert not findings_of(node, "next start")


def test_doctor_suggests_that_a_start_without_data_be_refused():
    with Cluster(1) as cluster:
        node, file = cluster[1], cluster.folder / "raftd.toml"
        file.write_text("")
        node.arguments += ["--config", str(file)]
        cluster.start()
        (finding,) = findings_of(node, "bootstrap")
        assert finding["state"] == "warn"
        assert 'bootstrap = "never"' in finding["advice"]
        file.write_text('[cluster]\nbootstrap = "never"')
        assert on(node, "reload").code == 0
        assert states_of(node, "bootstrap") == ["ok"]
        # The next start reads the file, whether or not the node has reloaded it.
        for text, state, next_values in (
            ("", "warn", {"cluster.bootstrap": "auto"}),
            ("cluster.bootstrap = 'never'", "ok", {}),
        ):
            file.write_text(text)
            wait_for(text, lambda state=state: states_of(node, "bootstrap") == [state])
            assert on(node, "--json", "config", "show").data["next_values"] == next_values
        assert node.terminate() == 0
        node.data_dir.rename(cluster.folder / "not mounted")
        node.start()
        assert node.wait() == 4


@pytest.mark.long
def test_a_token_is_compared_with_the_data_while_the_node_runs():
    with Cluster(1) as cluster:
        node, file = cluster[1], cluster.folder / "raftd.toml"
        node.arguments += ["--config", str(file)]
        file.write_text("cluster.token = 'blue'")
        cluster.start()
        assert node.terminate() == 0
        file.write_text("")
        cluster.start()
        check = [sys.executable, "-m", "raftd", "--check-config", "--id", "1", *node.arguments]
        check += ["--data-dir", node.data_dir, "--admin-socket", node.socket]
        for token, status in (("green", 2), ("blue", 0)):
            file.write_text(f"cluster.token = '{token}'")
            assert subprocess.run(check, env=environment(), check=False).returncode == status
            ran = on(node, "reload")
            assert ran.code == 0
            assert ("would not start again" in ran.err) == bool(status)


def test_a_reload_during_the_start_waits_for_it():
    with Cluster(1) as cluster:
        node = cluster[1]
        node.customize(
            "import os, sys\n"
            "sys.addaudithook(lambda event, args: event == 'import' and args[0] == 'raftd.daemon'"
            f" and os.kill(os.getpid(), {signal.SIGHUP:d}))\n"
        )
        node.start()
        wait_for("the start", lambda: node.status() or not node.running)
        assert node.running
        wait_for("the reload", lambda: '"settings reloaded"' in node.log_path.read_text())


def test_a_refused_reload_is_answered_after_the_check():
    with Cluster(1) as cluster:
        node, file = cluster[1], cluster.folder / "raftd.toml"
        file.touch()
        node.arguments += ["--config", str(file)]
        node.customize(
            "import time\nfrom raftd.next_start import NextStart\ncheck = NextStart._check\n"
            "NextStart._check = lambda *arguments: time.sleep(0.3) or check(*arguments)\n"
        )
        cluster.start()
        file.write_text("[limits]\nmax_clients = 'many'")
        with node.client(DEADLINE) as client:
            with pytest.raises(AdminError, match="max_clients"):
                client.reload()
            assert client.status().settings_problems


@pytest.mark.skipif(sys.platform != "linux", reason="other systems refuse such names")
def test_settings_are_shown_although_their_paths_are_not_utf_8():
    with Cluster(1) as cluster:
        node, home = cluster[1], cluster.folder / os.fsdecode(b"caf\xe9")
        home.mkdir()
        (file := home / "raftd.toml").write_text("log.level = 'info'")
        node.arguments += ["--config", str(file)]
        node.variables["HOME"] = str(home)
        cluster.start()
        file.write_text("log.level = 'info'\nlog.file = '~/raftd.log'")
        with node.client(DEADLINE) as client:
            assert "caf\\udce9" in settings_of(client)["log.level"][1]
            changed = wait_for("the edit", lambda: client.config().next_values.get("log.file"))
            assert changed.endswith("caf\\udce9/raftd.log")
