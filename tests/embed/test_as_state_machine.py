"""A replicated object as a state machine: as a plug-in, and with overridden hooks."""

import json

import raftd
from raftwire import Client
from tests.harness.processes import Cluster, environment
from tests.repo.tree import ROOT


def test_a_class_is_a_plug_in_of_the_daemon(tmp_path):
    (tmp_path / "account.py").write_text((ROOT / "man/examples/account.py").read_text())
    info = tmp_path / "account-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: account\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[raftd.state_machine]\nAccount = account:Account\n")
    namespace = {}
    exec((tmp_path / "account.py").read_text(), namespace)
    with Cluster(1, "--state-machine", "Account") as cluster:
        (node,) = cluster.nodes.values()
        node.variables["PYTHONPATH"] = f"{tmp_path}:{environment()['PYTHONPATH']}"
        cluster.start()
        with raftd.ObjectClient(node.socket) as client, Client(node.socket) as plain:
            account = client.connect(namespace["Account"]())
            assert (account.deposit(10), account.pay("tea", 3)) == (10, 7)
            assert account.payments == {"tea": 3}
            assert json.loads(plain.query(b"").result)["balance"] == 7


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
