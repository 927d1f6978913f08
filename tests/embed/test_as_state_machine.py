"""A replicated object as a state machine: as a plug-in, and with overridden hooks."""

import json
from datetime import UTC, datetime
from decimal import Decimal

import pytest

import raftd
from raftd.objects.format import classes
from raftwire import Client
from tests.harness.processes import Cluster, environment
from tests.repo.tree import ROOT


@pytest.mark.long
def test_a_class_is_a_plug_in_of_the_daemon(tmp_path, monkeypatch):
    monkeypatch.setattr(classes, "BY_TYPE", {})
    monkeypatch.setattr(classes, "BY_NAME", {})
    (tmp_path / "account.py").write_text((ROOT / "man/examples/account.py").read_text())
    info = tmp_path / "account-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: account\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[raftd.state_machine]\nAccount = account:Account\n")
    namespace = {"__name__": __name__}
    exec((tmp_path / "account.py").read_text(), namespace)
    with Cluster(1, "--state-machine", "Account") as cluster:
        (node,) = cluster.nodes.values()
        node.variables["PYTHONPATH"] = f"{tmp_path}:{environment()['PYTHONPATH']}"
        cluster.start()
        with raftd.ObjectClient(node.socket) as client, Client(node.socket) as plain:
            account = client.connect(namespace["Account"]())
            tea = namespace["Payment"]("tea", Decimal(3), datetime(2030, 1, 2, tzinfo=UTC))
            assert (account.deposit(Decimal(10)), account.pay(tea)) == (10, 7)
            assert account.payments == {"tea": tea}
            assert json.loads(plain.query(b"").result)["balance"] == {"$raftd": ["Decimal", "7"]}


def test_a_class_of_release_0_1_may_override_the_methods_of_its_state_machine(start):
    class Summary(raftd.ReplicatedDict):
        def open(self, reader):
            super().open(reader)
            self._loaded = sorted(self.items)

        def query(self, reader, request):
            return b"%d" % len(self.items) if request == b"size" else super().query(reader, request)

        def changes(self, since):
            return f"a method of its own: {since}"

    cluster = start(Summary)
    cluster[1].set("a", 1)
    cluster.restart(1)
    assert cluster[1]._loaded == ["a"]
    assert cluster.node(1).query(b"size") == b"1"
    assert json.loads(cluster.node(1).query(b"")) == {"items": {"a": 1}}
