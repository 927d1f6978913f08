"""Certificates for the rows with TLS: raftd and etcd use the same files."""

import subprocess
import sys

CA = "ca.crt"
CLIENT_CA = "client-ca.crt"
CLIENT = "client-bench.crt"
CLIENT_KEY = "client-bench.key"


def make(folder):
    """Make the files for nodes 1 to 3 and for one client in ``folder``, and return it."""
    for command in (
        ["init", "--cluster", "bench"],
        ["issue", "1", "2", "3", "--host", "127.0.0.1"],
        ["issue-client", "bench", "--read-write"],
    ):
        raftctl = [sys.executable, "-m", "raftctl", "tls", *command, "--dir", folder]
        subprocess.run(raftctl, capture_output=True, check=True)
    return folder


def of_node(folder, node_id):
    """Return the certificate and the key of a node."""
    return str(folder / f"node-{node_id}.crt"), str(folder / f"node-{node_id}.key")
