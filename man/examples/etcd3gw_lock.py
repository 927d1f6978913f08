"""Runs a job under the lock that `raftctl lock nightly-report` takes too."""

import base64
import sys

import etcd3gw

host, _, port = sys.argv[1].rpartition(":")
client = etcd3gw.client(
    host=host,
    port=int(port),
    protocol="https",
    ca_cert="ca.crt",
    cert_cert="client-reports.crt",
    cert_key="client-reports.key",
)
lease = client.lease(ttl=600)  # A job or a wait that may take longer must call lease.refresh().
try:
    name = base64.b64encode(b"nightly-report").decode()
    # Returns when the lock is held, and raises if it cannot be.
    client.post(client.get_url("/lock/lock"), json={"name": name, "lease": lease.id})
    print("running")
finally:
    lease.revoke()
