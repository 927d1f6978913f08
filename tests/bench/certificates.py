"""Certificates for the rows with TLS: raftd and etcd use the same files."""

from tests.harness.remote import make_certificates

CA = "ca.crt"
CLIENT_CA = "client-ca.crt"
CLIENT = "client-bench.crt"
CLIENT_KEY = "client-bench.key"


def make(folder):
    """Make the files for nodes 1 to 3 and for one client in ``folder``, and return it."""
    make_certificates(folder, (1, 2, 3), cluster="bench", client=("bench", "--read-write"))
    return folder


def of_node(folder, node_id):
    """Return the certificate and the key of a node."""
    return str(folder / f"node-{node_id}.crt"), str(folder / f"node-{node_id}.key")
