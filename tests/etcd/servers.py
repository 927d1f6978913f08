"""raftd and etcd with client ports on this host, and their clients."""

import base64
import contextlib
import http.client
import json
import os
import shutil
import ssl
import subprocess
import tempfile
from typing import Any

import etcd3gw

from raftctl.ports import free_port
from tests.etcd.grpc_client import GrpcClient
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, wait_for
from tests.harness.remote import secure


def b64(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


class Port:
    """A client port."""

    def __init__(self, number):
        self.number, self.address = number, f"127.0.0.1:{number}"

    def connect(self):
        return contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.number, timeout=60))

    def get(self, target):
        """Return the status and the text of a page."""
        with self.connect() as connection:
            connection.request("GET", target)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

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


class Ports:
    """A cluster with client ports, and certificates for its clients."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.tls, self.ports = secure(cluster, cluster="blue", client=("writer", "--read-write"))
        self.issue("reader")

    def issue(self, name: str, *options: str) -> Any:
        return raftctl("tls", "issue-client", name, "--dir", self.tls, *options)

    def client(self, node_id: int = 1, name: str = "client-writer") -> Any:
        return etcd3gw.client(
            host="127.0.0.1",
            port=self.ports[node_id],
            protocol="https",
            timeout=10,
            ca_cert=str(self.tls / "ca.crt"),
            cert_cert=str(self.tls / f"{name}.crt"),
            cert_key=str(self.tls / f"{name}.key"),
        )

    def connect(self, name: str, node_id: int = 1) -> http.client.HTTPSConnection:
        context = ssl.create_default_context(cafile=str(self.tls / "ca.crt"))
        context.load_cert_chain(self.tls / f"{name}.crt", self.tls / f"{name}.key")
        port = self.ports[node_id]
        return http.client.HTTPSConnection("127.0.0.1", port, timeout=30, context=context)

    def post(
        self, path: str, body: Any, name: str = "client-writer", **headers: str
    ) -> tuple[int, dict[str, Any]]:
        with contextlib.closing(self.connect(name)) as connection:
            text = body if isinstance(body, str) else json.dumps(body)
            connection.request("POST", f"/v3/{path}", text, headers)
            answer = connection.getresponse()
            return answer.status, json.loads(answer.read())

    def grpc(self, name: str, node_id: int = 2) -> GrpcClient:
        files = [self.tls / file for file in ("ca.crt", f"client-{name}.crt", f"client-{name}.key")]
        return GrpcClient(f"127.0.0.1:{self.ports[node_id]}", files)


@contextlib.contextmanager
def running_raftd(size=1, *options):
    with PlainCluster(size, *options) as cluster:
        cluster.start()
        yield cluster


def installed_etcds():
    """Return every etcd on PATH, in its order."""
    found = (shutil.which("etcd", path=folder) for folder in os.get_exec_path())
    return list(dict.fromkeys(os.path.realpath(path) for path in found if path))


@contextlib.contextmanager
def running_etcd(program="etcd"):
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
        command = [program, *(f"--{name}={value}" for name, value in flags.items())]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
            try:
                wait_for("etcd to answer", answers)
                yield port
            finally:
                process.kill()
