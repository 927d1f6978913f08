"""A cluster whose nodes have client ports with mutual TLS, and a TCP load balancer."""

from __future__ import annotations

import select
import socket
import threading
from contextlib import suppress
from itertools import count

from raftctl.ports import free_port
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster


def make_certificates(folder, ids, hosts="127.0.0.1", cluster="test", client=("app", "--admin")):
    """Make a CA, and certificates for these nodes and for one client."""
    raftctl("tls", "init", "--cluster", cluster, "--dir", folder)
    raftctl("tls", "issue", *map(str, ids), "--host", hosts, "--dir", folder)
    raftctl("tls", "issue-client", *client, "--dir", folder)


def secure(cluster, /, **names):
    """Give each node TLS and a client port; return the folder of the files, and the ports."""
    folder = cluster.folder / "tls"
    make_certificates(folder, cluster.nodes, **names)
    ports = {node_id: free_port() for node_id in cluster.nodes}
    for node in cluster.nodes.values():
        listen = f"127.0.0.1:{ports[node.id]}"
        node.arguments += ["--client-listen", listen, *node_arguments(folder, node.id)]
    return folder, ports


def node_arguments(folder, node_id):
    """Return the arguments of raftd for the certificates in a folder."""
    files = {
        "--tls-ca": "ca.crt",
        "--tls-cert": f"node-{node_id}.crt",
        "--tls-key": f"node-{node_id}.key",
        "--client-ca": "client-ca.crt",
    }
    return [word for flag, name in files.items() for word in (flag, str(folder / name))]


def client_files(folder, name="app"):
    """Return the arguments of a client for the certificates in a folder."""
    stem = folder / f"client-{name}"
    return {"cacert": folder / "ca.crt", "cert": f"{stem}.crt", "key": f"{stem}.key"}


class TlsCluster(Cluster):
    """Nodes that serve clients by their admin sockets and by URLs."""

    def __init__(self, size=3, *options, on_disk=False):
        super().__init__(size, *options, on_disk=on_disk)
        self.tls, self.ports = secure(self)
        self.files = client_files(self.tls)

    def url(self, node_id):
        return f"https://127.0.0.1:{self.ports[node_id]}"

    def by(self, transport):
        """Return how clients reach this cluster over ``unix`` or ``tls``."""
        return Transport(self, transport)


class Transport:
    """One way to the nodes of a `TlsCluster`."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.options = cluster.files if name == "tls" else {}
        self.endpoints = [
            cluster.url(node.id) if name == "tls" else str(node.socket)
            for node in cluster.nodes.values()
        ]

    def client(self, kind, *ids, **options):
        """Return a client of all nodes, or of these and no others."""
        chosen = [self.endpoints[node_id - 1] for node_id in ids] or self.endpoints
        return kind(chosen, discover=not ids, **self.options, **options)

    def flags(self, node_id):
        """Return the options of raftctl for one node."""
        if not self.options:
            return ["-s", self.endpoints[node_id - 1]]
        names = {"cacert": "--cacert", "cert": "--cert", "key": "--key-file"}
        files = [word for name, flag in names.items() for word in (flag, str(self.options[name]))]
        return ["--endpoint", self.endpoints[node_id - 1], *files]


class LoadBalancer:
    """Passes each connection on to the next of some local ports, without health checks."""

    def __init__(self, ports):
        self._ports = list(ports)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.accepted = 0

    def __enter__(self):
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            for turn in count():
                sock = self._listener.accept()[0]
                self.accepted += 1
                port = self._ports[turn % len(self._ports)]
                threading.Thread(target=self._relay, args=(sock, port), daemon=True).start()

    @staticmethod
    def _relay(client, port):
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", port)) as node:
            other = {client: node, node: client}
            while True:
                for source in select.select(list(other), [], [])[0]:
                    if not (data := source.recv(65536)):
                        return
                    other[source].sendall(data)
