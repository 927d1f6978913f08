"""The commands of man/backup.md, word for word, on real nodes."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess

import pytest

from tests.harness.ctl import run_ctl
from tests.harness.processes import Threads, running_cluster, wait_for
from tests.repo.tree import ROOT

GUIDE = (ROOT / "man" / "backup.md").read_text()


def blocks(heading):
    section = GUIDE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def follow(cluster, block, host=1, *, forks=True):
    """Run a block on the host of a node; the test stands in for systemd. Return its output."""
    node, output = cluster[host], ""
    script = block.replace("N=1\n", "").replace("$N", str(host)).replace("\\\n", "")
    script = script.replace(f"/var/lib/raftd/{host}/data", str(node.data_dir))
    script = script.replace("/var/backups", str(cluster.folder))
    script = re.sub(r"10\.0\.0\.(\d):7001", lambda found: cluster[int(found[1])].address, script)
    for line in script.splitlines():
        if line == f"systemctl stop raftd@{host}":
            assert not node.running or node.terminate() == 0
        elif line == f"systemctl start raftd@{host}":
            node.start()
            wait_for("the service to be ready", lambda: node.status() is not None)
        elif line.startswith("raftctl "):
            socket = () if "--id" in line else ("-s", str(node.socket))
            with contextlib.chdir(cluster.folder):
                ran = run_ctl(*socket, *shlex.split(line)[1:], forks=forks)
            assert ran.code == 0, f"{line}\n{ran.err}"
            output += ran.out
        else:
            subprocess.run(shlex.split(line), check=True)
    return output


class Slow(Threads):
    """Lets a node run only a fifth of the time."""

    def __init__(self, node):
        def throttle():
            while not self._stop.wait(0.05):
                node.signal(signal.SIGSTOP)
                self._stop.wait(0.2)
                node.signal(signal.SIGCONT)

        super().__init__([throttle])


def value(cluster, *ids):
    with cluster.client(*ids, timeout=30.0) as client:
        return client.kv.get("key").value


def test_backup_restore_recovery_and_salvage():
    save, save_stale = blocks("Make a backup")
    prepare, start, confirm = blocks("Restore a backup")
    (recover,) = blocks("Recover after the loss of a majority")
    (check,), (salvage,) = blocks("Damaged data"), blocks("Salvage the last copy")
    assert GUIDE.count("```sh") == 8

    with running_cluster(3) as cluster:
        slow = cluster.follower()
        with Slow(cluster[slow]), cluster.client(*{1, 2, 3} - {slow}, timeout=30.0) as client:
            for number in range(200):
                client.kv.put("key", str(number))
            assert "current, verified" in follow(cluster, save, slow)
            client.kv.put("key", "after the backup")

        for block in (prepare, start):
            for host in (1, 2, 3):
                follow(cluster, block, host)
        follow(cluster, confirm)
        assert value(cluster) == b"199"

        for lost in (2, 3):
            cluster[lost].kill()
            shutil.rmtree(cluster[lost].data_dir)
        assert "POSSIBLY STALE" in follow(cluster, save_stale)
        assert "MAY BE LOST" in follow(cluster, recover)
        assert value(cluster, 1) == b"199"

        cluster[1].kill()
        assert "is intact" in follow(cluster, check)
        (cluster[1].data_dir / "db" / "CURRENT").write_bytes(b"")
        assert "LOST: " in follow(cluster, salvage)
        assert value(cluster, 1) == b"199"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may give files away")
@pytest.mark.long
def test_root_leaves_the_data_to_its_owner():
    (recover,) = blocks("Recover after the loss of a majority")
    (salvage,) = blocks("Salvage the last copy")
    with running_cluster(3) as cluster:
        for node in cluster.nodes.values():
            node.kill()
        data = cluster[1].data_dir
        for path in (cluster.folder, data, *data.rglob("*")):
            os.chown(path, 65534, -1)
        for block in (recover, salvage):
            # Not forked: an import after the switch to the owner may fail.
            follow(cluster, block.replace("systemctl start raftd@1\n", ""), forks=False)
            assert {path.stat().st_uid for path in (data, *data.rglob("*"))} == {65534}
