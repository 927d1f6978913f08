"""The examples of the reference pages and of the page on locks, run against real nodes."""

import json
import re
import shutil
import textwrap
import tomllib

import pytest

from raftwire import Client
from tests.cli.transcript import shell
from tests.daemon.soundness.incident import Incident
from tests.harness.processes import wait_for
from tests.repo.tree import ROOT

MAN = ROOT / "man"
ONE_NODE = "raftd --id 1 --peers 1=127.0.0.1:7001 2>1.log &"


def blocks(page, section="Examples", language="sh"):
    """Return the code blocks in a section of a page, except those that are generated."""
    text = (MAN / page).read_text().split(f"\n## {section}\n")[1].split("\n## ")[0]
    text = re.sub(r"<!-- begin .*?<!-- end -->", "", text, flags=re.DOTALL)
    found = re.findall(rf"^ *```{language}\n(.*?)^ *```$", text, re.MULTILINE | re.DOTALL)
    assert found, f"{page} has no {language} block in {section}"
    return [textwrap.dedent(block) for block in found]


def run(terminal, *scripts, status=0):
    """Run scripts line by line; each line must end with this status. Return their output."""
    output = ""
    for line in "\n".join(scripts).splitlines():
        if line:
            code, printed = terminal.run(re.sub(r"10\.0\.0\.(\d):7001", r"127.0.0.1:700\1", line))
            assert code == status, f"$ {line}\n{printed}"
            output += printed
    return output


def install(terminal, path, body):
    program = terminal.folder / path
    program.write_text(f"#!/bin/sh\n{body}\n")
    program.chmod(0o755)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A shell in which a cluster of one node runs."""
    with shell(tmp_path_factory.mktemp("man")) as terminal:
        run(terminal, ONE_NODE, "raftctl wait ready")
        yield terminal


@pytest.fixture
def terminal(short_dir):
    with shell(short_dir) as made:
        yield made


def test_raftctl_and_its_log(node):
    printed = run(node, *blocks("raftctl.1.md"))
    assert "info -> debug for 300s" in printed
    assert re.search(r"cluster\.peers .* flag", printed)
    (follow,) = blocks("raftctl-log.1.md")
    printed = run(node, "consumer() { head -n 1; }", follow)
    assert json.loads(printed)["data"] == "pay the invoice"


def test_kv(node):
    install(node, "report", "echo reported")
    script = "".join(blocks("raftctl-kv.1.md")).replace("/usr/local/bin/", "./")
    # The job has ended when the next line asks who runs it, so a client takes its place.
    job, rest = script.split("\n", 1)
    assert "reported" in run(node, job)
    with Client(node.folder / "1.sock", timeout=60) as client:
        with client.elect("nightly-report", "host-a", ttl=60):
            printed = run(node, rest)
        assert printed.startswith("host-a\nthen, ")
        assert "\nseat ann\n" in printed
        assert json.loads((node.folder / "jobs.ndjson").read_text())["value"] == '{"state": "new"}'
        assert client.kv.count("jobs/") == 0
        assert client.kv.get("workers/7").lease


def test_locks(node):
    for program in ("backup.sh", "scheduler", "serve"):
        install(node, program, f"echo ran {program}")
    first, slow = blocks("locks.md", "Run a command on one host at a time")
    *jobs, who_leads = first.splitlines()
    printed = run(node, *jobs, slow)
    assert re.findall(r"ran (\S+)", printed) == ["backup.sh", "backup.sh", "scheduler", "serve"]
    assert "has no leader" in run(node, who_leads, status=4)

    held = []
    with Client(node.folder / "1.sock", timeout=60) as client:
        names = {"client": client, "stop_working": print}
        names["work"] = lambda: held.append(client.holder("report"))
        (fragment,) = blocks("locks.md", "Hold a lock in Python", "python")
        exec(fragment.replace("ttl=2.5", "ttl=60").replace("timeout=5", "timeout=60"), names)
        assert held[0] is not None
        assert client.holder("report") is None


def test_raftwire(node):
    socket = node.folder / "1.sock"
    (synopsis,) = blocks("raftwire.3.md", "Synopsis", "python")
    # The page of raftctl uses the same idempotency key for other data.
    program, names = synopsis.replace("order-17", "order-18"), {}
    exec(re.sub(r"/run/raftd/\d.sock", str(socket), program), names)
    assert names["reply"].index
    transfer = f"python {MAN}/examples/transfer.py {socket}"
    assert run(node, transfer) == "True\naccounts/ann 20\naccounts/bob 30\n"
    assert run(node, transfer) == "False\naccounts/ann 20\naccounts/bob 30\n"


def test_the_nightly_backup(node):
    (crontab,) = blocks("raftctl-snapshot.1.md", language="text")
    command = crontab.partition("@daily root ")[2].replace("\\%", "%")
    run(node, command.replace("/var/backups", "."))
    assert len(list(node.folder.glob("*.raftsnap"))) == 1


@pytest.mark.long
def test_tls(terminal):
    printed = run(terminal, *blocks("raftctl-tls.1.md"))
    assert "2 revoked" in printed
    assert printed.count("hosts db3.example.org") == 3


@pytest.mark.long
def test_the_daemon_its_settings_and_changes_of_members(terminal):
    (settings,) = blocks("raftd.toml.5.md", language="toml")
    (terminal.folder / "1.toml").write_text(settings)
    printed = run(terminal, "(raftd --id 1 --config 1.toml --insecure-peers --print-config)")
    assert tomllib.loads(printed)["cluster"]["peers"] == tomllib.loads(settings)["cluster"]["peers"]

    (nodes,) = blocks("raftd.8.md")
    run(terminal, nodes.replace(" &", " 2>>log &"), "raftctl wait healthy", "kill -9 $!")
    run(terminal, "raftd --id 4 --listen 10.0.0.4:7001 --join 10.0.0.1:7001 2>>log &")
    wait_for("node 4", (terminal.folder / "4.sock").exists, 120)
    replace, change, roll_back = blocks("raftctl-member.1.md")
    index = re.search(r"REPLACED 3 by 4 at index (\d+)", run(terminal, replace))[1]
    assert re.search(r"DONE .*: voters 1,2 learners 4", run(terminal, change.replace("980", index)))
    assert re.search(r"ABORTED .*: voters 1,2 learners 4", run(terminal, roll_back))

    (check,) = blocks("raftctl-offline.1.md")
    assert "is intact" in run(terminal, check.replace("/var/lib/raftd/2/data", "raftd-3"))


@pytest.mark.long
def test_a_state_machine_of_your_own(terminal):
    (entry_point,) = blocks("raftd-machine.7.md", "Description", "toml")
    ((group, names),) = tomllib.loads(entry_point)["project"]["entry-points"].items()
    info = terminal.folder / "bank-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: bank\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(f"[{group}]\nbank = {names['bank']}\n")
    shutil.copy(MAN / "examples" / "bank.py", terminal.folder)
    (commands,) = blocks("raftd-machine.7.md")
    printed = run(terminal, "PYTHONPATH+=:$PWD", commands.replace(" &", " 2>log &"))
    assert printed.endswith('{"bob": 30}')


@pytest.mark.long
def test_the_commands_of_an_upgrade(terminal):
    """Only this release runs here; `make upgrade` follows the page with the earlier ones."""
    (hold,) = blocks("upgrade.md", "A rolling upgrade", "toml")
    prepare, start = blocks("upgrade.md", "A rolling upgrade")
    (terminal.folder / "1.toml").write_text(hold)
    service = ONE_NODE.replace("--id 1", "--id 1 --config 1.toml")
    run(terminal, start.replace("systemctl start raftd@1", service), prepare)
    assert "cluster version 3 of 4; held back" in run(terminal, "raftctl status")
    run(terminal, ": > 1.toml", "raftctl reload")
    wait_for("version 4", lambda: "cluster version 4\n" in run(terminal, "raftctl status"), 120)
    assert "all members agree" in run(terminal, *blocks("upgrade-0.1a.md", "The cluster"))


@pytest.mark.long
def test_repair(terminal):
    (save,) = blocks("raftctl-repair.1.md", "If the minority is right")
    (repair,) = blocks("raftctl-repair.1.md")
    with Incident() as cluster:
        cluster.start()
        cluster.outvote(3)
        for member in cluster.nodes.values():
            (terminal.folder / member.socket.name).symlink_to(member.socket)
        printed = run(terminal, save, repair)
    assert re.search(r"(?s)verified .* OUTVOTED .*dry run.*repaired in .*members agree", printed)


def test_the_protocol_page_finds_the_proto_files(terminal):
    (command,) = blocks("raftd-admin.7.md", "Description")
    folder = terminal.folder / run(terminal, command).strip()
    assert (folder / "raftwire" / "proto" / "admin.proto").is_file()
