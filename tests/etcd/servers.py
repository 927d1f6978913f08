"""raftd and etcd with plaintext client ports on this host, and what talks to both."""

import base64
import contextlib
import http.client
import json
import os
import subprocess
import tempfile

from raftctl.ports import free_port
from tests.harness.processes import Cluster, wait_for


def b64(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


class Port:
    """A client port."""

    def __init__(self, number):
        self.number, self.address = number, f"127.0.0.1:{number}"

    def connect(self):
        return contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.number, timeout=60))

    def post(self, path, body, **headers):
        """Return the answer to a request in JSON, which may be an error."""
        with self.connect() as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body), headers)
            return json.loads(connection.getresponse().read())

    @contextlib.contextmanager
    def lines(self, path, body, **headers):
        """Yield an iterator over the lines of a stream in JSON."""
        with self.connect() as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body), headers)
            yield map(json.loads, iter(connection.getresponse().readline, b""))

    def etcdctl_command(self, *arguments):
        return ["etcdctl", f"--endpoints={self.address}", "--command-timeout=30s", *arguments]

    def etcdctl(self, *arguments, stdin=""):
        """Run etcdctl, and return all that it prints."""
        command = self.etcdctl_command("--dial-timeout=30s", *arguments)
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=60, check=False
        )
        return done.stdout + done.stderr


class PlainCluster(Cluster):
    """A cluster whose nodes have `ports` without TLS."""

    def __init__(self, size, *options):
        super().__init__(size, *options)
        self.ports = {node_id: Port(free_port()) for node_id in self.nodes}
        for node_id, port in self.ports.items():
            self[node_id].arguments += ["--client-listen", port.address, "--insecure-clients"]


@contextlib.contextmanager
def running_raftd(size=1, *options):
    with PlainCluster(size, *options) as cluster:
        cluster.start()
        yield cluster


@contextlib.contextmanager
def running_etcd():
    """Yield the port of one real etcd."""
    port, peer = Port(free_port()), f"http://127.0.0.1:{free_port()}"
    url = f"http://{port.address}"

    def answers():
        with contextlib.suppress(OSError, ValueError):
            return "header" in port.post("kv/range", {"key": b64("k")})
        return False

    with tempfile.TemporaryDirectory(dir="/dev/shm" if os.path.isdir("/dev/shm") else None) as data:
        flags = {
            "data-dir": data,
            "listen-client-urls": url,
            "advertise-client-urls": url,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": f"default={peer}",
        }
        command = ["etcd", *(f"--{name}={value}" for name, value in flags.items())]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
            try:
                wait_for("etcd to answer", answers)
                yield port
            finally:
                process.kill()
