"""A state machine from another package, the manual's example, in a real cluster."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftwire import AdminError, Client
from raftwire.errors import Code
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, environment, wait_for
from tests.repo.tree import ROOT

METADATA = "Metadata-Version: 2.1\nName: bank\nVersion: 1.0\n"
ENTRY_POINTS = "[raftd.state_machine]\nbank = bank:BankMachine\n"


@pytest.fixture
def package(tmp_path: Path) -> Path:
    """A folder with the manual's example as an installed package."""
    folder = tmp_path / "site"
    info = folder / "bank-1.0.dist-info"
    info.mkdir(parents=True)
    shutil.copy(ROOT / "man" / "examples" / "bank.py", folder)
    (info / "METADATA").write_text(METADATA)
    (info / "entry_points.txt").write_text(ENTRY_POINTS)
    return folder


@pytest.fixture
def cluster(package: Path) -> Iterator[Cluster]:
    with Cluster(3, "--state-machine", "bank") as cluster:
        for node in cluster.nodes.values():
            node.variables["PYTHONPATH"] = path(package)
        cluster.start()
        yield cluster


def path(package: Path) -> str:
    return os.pathsep.join((str(package), environment()["PYTHONPATH"]))


def order(**fields: object) -> bytes:
    return json.dumps(fields).encode()


def balances(client: Client, **options: Any) -> dict[str, int]:
    found: dict[str, int] = json.loads(client.query(b"", **options).result)
    return found


def test_the_state_survives_a_restart_and_a_snapshot(cluster: Cluster, package: Path) -> None:
    with cluster.client(timeout=20.0) as client:
        assert client.hello().state_machine == "bank"
        reply = client.propose(order(to="ann", amount=100), key="1")
        assert json.loads(reply.result) == {"ann": 100}
        reply = client.propose(order(**{"from": "ann"}, to="bob", amount=30), key="2")
        assert json.loads(reply.result) == {"ann": 70, "bob": 30}
        again = client.propose(order(**{"from": "ann"}, to="bob", amount=30), key="2")
        assert again.deduplicated
        assert again.result == reply.result
        for bad, why in (
            (order(**{"from": "bob"}, to="ann", amount=31), "bob has only 30"),
            (order(to="ann", amount=10**40), "positive whole"),
            (order(to="\ud800", amount=1), "name an account"),
            (b"[" * 100_000, "at most 200 bytes"),
            (b"\xff\x00", "JSON"),
        ):
            with pytest.raises(AdminError) as refused:
                client.propose(bad)
            assert refused.value.code == Code.REFUSED
            assert why in refused.value.message
        assert json.loads(client.query(order(of="bob")).result) == {"bob": 30}
        with pytest.raises(AdminError) as refused:
            next(client.watch(b"ann"))
        assert refused.value.code == Code.REFUSED
        assert "no history" in refused.value.message
        assert client.verify().ok

    # All nodes are killed and started again.
    for node in cluster.nodes.values():
        node.kill()
    cluster.start()
    with cluster.client(timeout=20.0) as client:
        assert balances(client) == {"ann": 70, "bob": 30}
        # A new node gets the state by a snapshot, and the state machine's name from the cluster.
        client.snapshot_create()
        leader = cluster[cluster.leader()]
        with leader.client(20.0) as at_leader:
            at_leader.compact(keep=1, force=True)
        new = cluster._new(4)
        new.variables["PYTHONPATH"] = path(package)
        new.arguments = ["--join", leader.address, "--listen", new.address]
        new.start()
        wait_for("node 4 to answer", lambda: new.status() is not None)
        client.member_add_learner(4, new.address)
        with new.client() as at_new:
            wait_for("the snapshot", lambda: _known(at_new) == {"ann": 70, "bob": 30})
            again = at_new.propose(order(**{"from": "ann"}, to="bob", amount=30), key="2")
            assert again.deduplicated
        assert client.verify().ok
    assert raftctl("outcome", "2", node=cluster[1])["state"] == "applied"


def _known(client: Client) -> dict[str, int] | None:
    try:
        return balances(client, consistency="stale")
    except AdminError:
        return None


@pytest.mark.long
def test_without_its_package_a_node_does_not_start(cluster: Cluster, package: Path) -> None:
    node = cluster[1]
    node.kill()
    (package / "bank.py").unlink()
    node.start()
    assert node.wait() == 4
    assert "the state machine 'bank' (bank:BankMachine) cannot be loaded" in node.last_lines()
    shutil.rmtree(package / "bank-1.0.dist-info")
    node.start()
    assert node.wait() == 4
    assert "no state machine named 'bank' is installed" in node.last_lines()


@pytest.mark.long
def test_an_exception_of_the_state_machine_stops_no_member(package: Path) -> None:
    source = (package / "bank.py").read_text()
    source = source.replace("if left < 0:", "if left < 0 and 1 / 0:")
    source = source.replace('_name(_parsed(request), "of")', "request[1000]")
    (package / "bank.py").write_text(source)
    with Cluster(3, "--state-machine", "bank") as cluster:
        for node in cluster.nodes.values():
            node.variables["PYTHONPATH"] = path(package)
        cluster.start()
        with cluster.client(timeout=20.0) as client:
            client.propose(order(to="ann", amount=1))
            with pytest.raises(AdminError, match="failed at this command") as refused:
                client.propose(order(**{"from": "ann"}, to="bob", amount=2))
            assert refused.value.code == Code.REFUSED
            for consistency in ("linearizable", "stale"):
                with pytest.raises(AdminError, match="failed at this query: IndexError"):
                    client.query(order(of="ann"), consistency=consistency)
            client.propose(order(to="ann", amount=1))
            cluster.catch_up()
            assert client.verify().ok
        assert len(cluster.running()) == 3
        assert all("division by zero" in node.last_lines(50) for node in cluster.nodes.values())
