"""The commands of raftd-operations(7), as they are written, on machines with a real systemd.

The tests share one cluster, and each leaves it healthy. Only ``scp`` has a stand-in.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.cli.test_operations_guide import section
from tests.harness.processes import wait_for
from tests.repo.tree import ROOT
from tests.systemd.machines import Machine, Network, missing

IMAGE, ADMINISTRATOR = 8, 9
SCP = """scp() {
  local target=${!#}; target=outbox/${target#root@}; mkdir -p "${target/:/}"
  cp "${@:1:$#-1}" "${target/:/}"
}
"""


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    if reason := missing():
        pytest.fail(f"this host cannot run systemd in namespaces: {reason}", pytrace=False)
    with tempfile.TemporaryDirectory(prefix="raftd-systemd-") as name:
        dist = Path(name, "dist")
        build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", dist]
        subprocess.run(build, cwd=ROOT, check=True)
        requirements = shutil.copy(ROOT / "raftd/deploy/requirements.txt", dist)
        download = [sys.executable, "-m", "pip", "download", "-q", "--only-binary=:all:"]
        download += ["-r", requirements, "-d", dist]
        subprocess.run(download, check=True)
        with closing(Network(Path(name), dist)) as made:
            yield made


def administer(network: Network, commands: str) -> None:
    """Run commands on the administrator's machine, and deliver what they copy with scp."""
    administrator = network.machines[ADMINISTRATOR]
    administrator.run(SCP + commands)
    for host in administrator.run("mkdir -p outbox; ls outbox").split():
        files = administrator.run(f"cd outbox/{host}; find . -type f | tar -cT - | base64")
        network.machines[int(host.rpartition(".")[2])].run("base64 -d | tar -xC /", files)
    administrator.run("rm -r outbox")


def own(commands: str) -> str:
    """Remove the line in which the reader puts the number of the machine; it is set already."""
    return re.sub(r"^ *N=\d.*\n", "", commands, flags=re.MULTILINE)


@pytest.fixture(scope="module")
def cluster(network: Network) -> dict[int, Machine]:
    image = network.add(IMAGE)
    image.run("cp /dist/raftd-*.whl /dist/requirements.txt .")
    image.run(*section("Installing"))
    image.cut_power()
    network.add(ADMINISTRATOR, image)
    machines = {number: network.add(number, image) for number in (1, 2, 3)}
    certificates, start, look, protect, _ = section("Starting a cluster")
    administer(network, certificates)
    for machine in machines.values():
        machine.run(own(start))
    assert "HEALTHY, tolerates 1 failure" in machines[2].run(look)
    for machine in machines.values():
        machine.run(protect)
    return machines


def status(machine: Machine) -> dict:
    return json.loads(machine.run("raftctl --json status"))["data"]


def wait_until_healthy(machine: Machine) -> None:
    wait_for("the unit", lambda: machine.unit("SubState") == "running", 120)
    machine.run("raftctl wait healthy")


def wait_for_restart(machine: Machine, former_pid: str) -> None:
    wait_for("another process", lambda: machine.unit("MainPID") not in (former_pid, "0"), 120)
    wait_until_healthy(machine)


@contextmanager
def writing(network: Network, crashes: int = 0) -> Iterator[None]:
    """Put keys from the administrator's machine meanwhile; none may be refused or lost.

    Each crash may leave the outcome of one put unknown, which is exit code 6.
    """
    machine = network.machines[ADMINISTRATOR]
    exports = section("Starting a cluster")[-1].rpartition("raftctl lock")[0]
    put = "raftctl kv put w/$((n += 1)) x || { [ $? = 6 ]; echo $n >>unknown; }"
    loop = f"n=0; until [ -e stop ]; do {put}; done; echo $n >written"
    machine.run(
        f"{exports}\nrm -f stop written ended; : >unknown; raftctl kv put w/0 x\n"
        f"(bash -ec '{loop}' || true; touch ended) >writer.log 2>&1 &"
    )
    try:
        yield
    finally:
        machine.run("touch stop")
    wait_for("the last write", lambda: not machine.attempt("test -e ended").returncode, 120)
    written = int(machine.run("cat written || { tail writer.log; false; }"))
    keys = machine.run(f"{exports}\nraftctl kv range w/; raftctl kv del --prefix w/")
    stored = {*map(int, re.findall(r"^w/(\d+)", keys, re.MULTILINE))}
    unknown = {*map(int, machine.run("cat unknown").split())}
    assert len(unknown) <= crashes < written, machine.run("cat writer.log")
    assert stored | unknown == {*range(written + 1)}


def test_the_nodes_start_confined_and_serve_other_hosts(network, cluster):
    for machine in cluster.values():
        assert machine.unit("ActiveState") == "active"
        assert re.search("leader|follower", machine.unit("StatusText"))
        process = machine.run(f"cat /proc/{machine.unit('MainPID')}/status")
        assert "Seccomp:\t2" in process
        assert "CapEff:\t0000000000000000" in process
        assert machine.run("stat -c %U:%a /var/lib/raftd/$N/data") == "raftd:700\n"
        assert '"serving"' in machine.journal("-p info..info")
    remote = section("Starting a cluster")[-1]
    assert network.machines[ADMINISTRATOR].run(remote) == "on one host at a time\n"
    assert "[fail]" not in cluster[1].run("raftctl doctor")


def test_a_reload_applies_settings_and_a_wrong_file_stops_nothing(cluster):
    machine = cluster[1]
    pid = machine.unit("MainPID")
    machine.run("printf '[limits]\\nmax_clients = 1234\\n' >>/etc/raftd/$N.toml")
    machine.run("systemctl reload raftd@$N")
    wait_for("the new limit", lambda: status(machine)["limits"]["connections_max"] == 1234)
    machine.run("sed -i s/1234/many/ /etc/raftd/$N.toml; systemctl reload raftd@$N")
    wait_for("the refusal", lambda: "settings not reloaded" in machine.journal("-p err"))
    wait_for("the check", lambda: status(machine).get("settings_problems"))
    assert "node 1 would not start again" in cluster[2].attempt("raftctl doctor").stdout
    # Root could read this key. The node finds that it cannot.
    machine.run("sed -i s/many/2000/ /etc/raftd/$N.toml; chmod 600 /etc/raftd/node-$N.key")
    machine.run("systemctl reload raftd@$N")
    wait_for("the key", lambda: "node-1.key" in str(status(machine).get("settings_problems")))
    machine.run("chmod 640 /etc/raftd/node-$N.key")
    assert "limits.max_clients" in machine.run(*section("Changing settings"))
    assert (machine.unit("MainPID"), machine.unit("SubState")) == (pid, "running")
    wait_for("the correction", lambda: not status(machine).get("settings_problems"))


def test_a_node_that_crashes_is_restarted_and_its_stacks_are_in_the_journal(network, cluster):
    with writing(network, crashes=2):
        for name in ("KILL", "SEGV"):
            machine = cluster[status(cluster[1])["leader"]]
            pid = machine.unit("MainPID")
            machine.run(f"kill -{name} {pid}")
            wait_for_restart(machine, pid)
    assert "Fatal Python error: Segmentation fault" in machine.journal()


def test_the_watchdog_restarts_only_the_node_that_hangs(cluster):
    pids = {number: machine.unit("MainPID") for number, machine in cluster.items()}
    cluster[2].run(f"kill -STOP {pids[2]}")
    wait_for_restart(cluster[2], pids[2])
    assert "Watchdog timeout" in cluster[2].journal()
    assert [cluster[number].unit("MainPID") for number in (1, 3)] == [pids[1], pids[3]]


def test_a_rolling_restart_fails_no_write(network, cluster):
    with writing(network):
        for machine in cluster.values():
            pid = machine.unit("MainPID")
            machine.run(*section("Rolling restart"))
            assert machine.unit("MainPID") != pid
    assert "all members agree" in cluster[1].run("raftctl verify")


def test_a_rolling_restart_spares_a_node_that_cannot_read_its_key(cluster):
    machine = cluster[1]
    pid = machine.unit("MainPID")
    machine.run("chmod 600 /etc/raftd/node-$N.key")  # Root, who runs the check, still can.
    assert machine.attempt(*section("Rolling restart")).returncode
    machine.run("chmod 640 /etc/raftd/node-$N.key")
    assert machine.unit("MainPID") == pid
    machine.run(*section("Rolling restart"))


@pytest.mark.parametrize(
    ("fault", "repair", "code", "words"),
    [
        ("echo typo >>/etc/raftd/$N.toml", "sed -i '$d' /etc/raftd/$N.toml", "2", "not valid TOML"),
        ("mount -t tmpfs tmpfs /var/lib/raftd/$N", "umount /var/lib/raftd/$N", "4", "mounted"),
    ],
    ids=["wrong settings", "no data"],
)
def test_a_node_that_needs_an_operator_stays_down(cluster, fault, repair, code, words):
    machine = cluster[3]
    machine.run(f"systemctl stop raftd@$N; {fault}")
    assert machine.attempt("systemctl start raftd@$N").returncode
    assert (machine.unit("SubState"), machine.unit("ExecMainStatus")) == ("failed", code)
    assert words in machine.attempt("raftctl doctor").stdout
    machine.run(f"{repair}; systemctl start raftd@$N")
    wait_until_healthy(machine)


def test_all_machines_boot_into_their_cluster(cluster):
    cluster[1].run("raftctl kv put before 'the power cut'")
    for machine in cluster.values():
        machine.cut_power()
    for machine in cluster.values():
        machine.boot()
    for machine in cluster.values():
        wait_until_healthy(machine)
    assert "the power cut" in cluster[3].run("raftctl kv get before")


def test_a_dead_machine_is_replaced(network, cluster):
    cluster.pop(3).cut_power()
    cluster[4] = network.add(4, network.machines[IMAGE])
    issue, join, replace, protect = section("Replacing a dead node")
    administer(network, issue)
    # The new unit is ready while no member answers it.
    signal_nodes = "systemctl kill --signal {} 'raftd@*'".format
    for member in (1, 2):
        cluster[member].run(signal_nodes("STOP"))
    with ThreadPoolExecutor() as pool:
        joining = pool.submit(cluster[4].run, join)
        try:
            wait_for("the new unit", lambda: cluster[4].unit("SubState") == "running", 120)
            assert cluster[4].attempt("raftctl status").returncode
        finally:
            for member in (1, 2):
                cluster[member].run(signal_nodes("CONT"))
        assert "node 4" in joining.result().lower()
    wait_for("a leader", lambda: not cluster[1].attempt("raftctl wait leader").returncode)
    assert "REPLACED 3 by 4" in cluster[1].run(replace)
    cluster[4].run(protect)
    cluster[4].run(*section("Rolling restart"))
