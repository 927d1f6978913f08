"""A cluster in which members go wrong, and the steps that the tests of that share."""

import http.client
import json
import shutil
from uuid import uuid4

from raftctl.ports import free_port
from raftwire import AdminError, Code
from tests.harness import faulty
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, Cluster, wait_for
from tests.releases.upgrade.mixed import TODAY, Mixed


class Incident(Mixed):
    """Members with both HTTP ports, of which those in ``suspects`` go wrong on request."""

    def __init__(self, size=3, *options, suspects=(3,), releases=None):
        self.client_ports, self.metrics_ports = {}, {}
        timing = ("--election-timeout", "2s", "--heartbeat", "100ms")
        super().__init__(releases or [TODAY] * size, "--state-machine", "kv", *timing, *options)
        for node in self.nodes.values():
            self.client_ports[node.id], self.metrics_ports[node.id] = free_port(), free_port()
            node.arguments += ["--client-listen", self.address(node.id), "--insecure-clients"]
            node.arguments += ["--metrics-listen", f"127.0.0.1:{self.metrics_ports[node.id]}"]
        for node_id in suspects:
            faulty.prepare(self[node_id])

    def address(self, node_id):
        return f"127.0.0.1:{self.client_ports[node_id]}"

    def url(self, node_id):
        return f"http://{self.address(node_id)}"

    def put(self, key, value="right", *, on=1):
        with self[on].client(DEADLINE) as client:
            return client.kv.put(key, value, idempotency_key=uuid4().hex)

    def lead(self, node_id):
        if self.settle() != node_id:
            raftctl("transfer-leader", node_id, node=self[node_id])

    def spoil(self, *ids, key="balance", on=1):
        """Have these members apply one put wrongly."""
        self.catch_up()
        for node_id in ids:
            faulty.go_wrong(self[node_id], key.encode())
        try:
            self.put(key, on=on)
            self.catch_up()
        finally:
            for node_id in ids:
                faulty.go_right(self[node_id])

    def outvote(self, node_id=3, *, key="balance"):
        """Let a member go wrong once, and wait until all running members know it."""
        self.spoil(node_id, key=key, on=1 if node_id != 1 else 2)
        faulty.wait_until_outvoted(self[node_id])
        for node in self.running():
            if node.id != node_id and node.release == TODAY:
                wait_for("the others to know", lambda node=node: "is outvoted" in reasons(node))

    def start_in_dispute(self, *, wrong=3, leader=1, absent=(2,)):
        """Start, kill the members that would decide, and let one of the others go wrong."""
        self.start()
        self.lead(leader)
        for node_id in absent:
            self[node_id].kill()
        self.spoil(wrong, on=next(node.id for node in self.running() if node.id != wrong))
        wait_for_dispute(*(node for node in self.running() if node.release == TODAY))

    def restart(self, node_id):
        """Stop a member in good order, if it runs, and start it.

        After a kill it would apply its last entries again, and this time correctly.
        """
        self[node_id].restart_as(self[node_id].release)
        wait_for(f"node {node_id} to answer", lambda: self[node_id].status() is not None)

    def compact(self, *ids):
        """Drop the logs of these members, so that one that lags needs a snapshot."""
        for node_id in ids:
            with self[node_id].client(DEADLINE) as client:
                client.compact(keep=1, force=True)

    def go_on_without_the_log(self, *ids):
        """Write and compact on these members, so that another one needs a snapshot."""
        for number in range(5):
            self.put(f"k{number}", on=ids[0])
        self.catch_up(ids)
        self.compact(*ids)

    def probes(self, node_id):
        """Return the statuses of the readiness probes on both ports."""
        client, metrics = self.client_ports[node_id], self.metrics_ports[node_id]
        asked = ((metrics, "/readyz"), (client, "/readyz"), (client, "/health"))
        return {fetch(port, path)[0] for port, path in asked}

    def check_sound(self, **expected):
        """Check that all running members serve, agree, and have these keys."""
        for node in self.running():
            wait_for(f"node {node.id} to serve", lambda node=node: serves(node))
            wait_for(
                f"node {node.id} to know of no difference",
                lambda node=node: not faulty.causes(node) & {"data_differs", "outvoted"},
            )
            with node.client(DEADLINE) as client:
                assert not [pair for pair in client.kv.range("") if pair.value == faulty.WRONG]
                assert {key: client.kv.get(key).value.decode() for key in expected} == expected
        self.catch_up()
        with self.running()[0].client(DEADLINE) as client:
            rows = {row.id: row for row in client.verify().rows}
        assert all(rows[node.id].agrees and not rows[node.id].outvoted for node in self.running())


def fetch(port, path, body=None):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE)
    try:
        connection.request("GET" if body is None else "POST", path, body and json.dumps(body))
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def reasons(node):
    status = node.status()
    return "" if status is None else "; ".join(one.text for one in status.health.reasons)


def wait_for_dispute(*nodes):
    for node in nodes:
        wait_for("the dispute", lambda node=node: "neither has a majority" in reasons(node))


def wait_for_ticks(node, count):
    goal = node.status().counters["ticks"] + count
    wait_for("some heartbeats", lambda: node.status().counters["ticks"] > goal)


def serves(node):
    try:
        with node.client() as client:
            client.read_index()
    except AdminError:
        return False
    return True


def is_withheld(node):
    """Return whether a node refuses even a stale read as outvoted."""
    try:
        with node.client() as client:
            client.kv.get("balance", consistency="stale")
    except AdminError as error:
        return error.code == Code.OUTVOTED
    return False


def logged(node, event):
    """Return how often a node has logged an event, in all its starts."""
    return node.log_path.read_text().count(f'"event": "{event}"')


def saved(node):
    return sorted((node.data_dir / "saved").glob("*"))


def restore_all(cluster, backup):
    peers = ",".join(f"{node.id}={node.address}" for node in cluster.nodes.values())
    for node in cluster.nodes.values():
        node.kill()
    for node in cluster.nodes.values():
        shutil.rmtree(node.data_dir)
        where = ("--id", node.id, "--data-dir", node.data_dir, "--peers", peers)
        raftctl("snapshot", "restore", backup, *where)
    cluster.start()


def value_in(backup, key="balance"):
    """Restore a backup, and return a value of it."""
    with Cluster(1, "--state-machine", "kv") as restored:
        node = restored[1]
        where = ("--id", 1, "--data-dir", node.data_dir, "--peers", f"1={node.address}")
        raftctl("snapshot", "restore", backup, *where)
        restored.start()
        with node.client(DEADLINE) as client:
            return client.kv.get(key).value
