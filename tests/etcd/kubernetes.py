"""A real kube-apiserver over three raftd, on loopback only: ``make kubernetes``.

It lists and watches 50 MB of ConfigMaps, restarts, and loses nothing when the leader is killed:
no write, no event, and none of its own watches.
kube-apiserver is $KUBE_APISERVER, or on the PATH, or installed from conda-forge by micromamba.
"""

import contextlib
import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftctl.ports import free_port
from tests.etcd.servers import running_raftd
from tests.harness.processes import wait_for

LARGE, LARGE_BYTES = 100, 500_000
SMALL = 60
MAPS = "/api/v1/namespaces/default/configmaps"
PATIENCE = 240.0
ERRORS_MAX = 20
"""Lines of errors for a kill: the calls in flight at the killed member fail."""


def program():
    """Return the path of kube-apiserver."""
    if found := os.environ.get("KUBE_APISERVER") or shutil.which("kube-apiserver"):
        return found
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "raftd-kubernetes"
    if not (cache / "bin/kube-apiserver").exists():
        if not shutil.which("micromamba"):
            sys.exit("install kube-apiserver, or micromamba to get it from conda-forge")
        create = ["micromamba", "create", "-y", "-p", cache, "-c", "conda-forge"]
        subprocess.run([*create, "kubernetes-server=1.34"], check=True)
    return cache / "bin/kube-apiserver"


class ApiServer:
    """One kube-apiserver, and requests to it as its administrator."""

    def __init__(self, folder, ports):
        self._folder, self._port, self._token = folder, free_port(), secrets.token_hex(16)
        key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.TraditionalOpenSSL,
            serialization.NoEncryption(),
        )
        (folder / "accounts.key").write_bytes(key)
        (folder / "tokens.csv").write_text(f"{self._token},admin,1,system:masters\n")
        self._flags = {
            "etcd-servers": ",".join(f"http://{port.address}" for port in ports),
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",
            "secure-port": self._port,
            "cert-dir": folder,
            "token-auth-file": folder / "tokens.csv",
            "authorization-mode": "RBAC",
            "service-account-issuer": "https://127.0.0.1",
            "service-account-key-file": folder / "accounts.key",
            "service-account-signing-key-file": folder / "accounts.key",
            "service-cluster-ip-range": "10.0.0.0/24",
        }

    @contextlib.contextmanager
    def running(self):
        command = [program(), *(f"--{name}={value}" for name, value in self._flags.items())]
        log = self._folder / "kube-apiserver.log"
        with log.open("ab") as out, subprocess.Popen(command, stdout=out, stderr=out) as process:
            try:
                wait_for("kube-apiserver to be ready", lambda: self._ready(process), PATIENCE)
                yield
            except BaseException:
                print(*log.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
                raise
            finally:
                process.kill()

    def log_lines(self):
        return (self._folder / "kube-apiserver.log").read_text().splitlines()

    def _ready(self, process):
        assert process.poll() is None, "kube-apiserver has ended"
        with contextlib.suppress(OSError, ssl.SSLError), self.open("GET", "/readyz") as answer:
            if answer.status == 200:
                return self.ask("GET", "/api/v1/namespaces/default")[0] == 200
        time.sleep(0.5)
        return False

    @contextlib.contextmanager
    def open(self, method, path, body=None):
        context = ssl.create_default_context(cafile=self._folder / "apiserver.crt")
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self._port, timeout=PATIENCE, context=context
        )
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), headers)
            yield connection.getresponse()

    def ask(self, method, path, body=None):
        with self.open(method, path, body) as answer:
            return answer.status, json.loads(answer.read())

    def create(self, name, value):
        """Create a ConfigMap; repeat it while its outcome is not known."""
        body = {"metadata": {"name": name, "labels": {"test": "raftd"}}, "data": {"value": value}}
        wait_for(name, lambda: self.ask("POST", MAPS, body)[0] in (201, 409), PATIENCE)

    def listed(self, limit=0):
        """Return the values of the test's ConfigMaps by name, and the version of the list."""
        values, token = {}, ""
        while True:
            path = f"{MAPS}?labelSelector=test&limit={limit}&continue={token}"
            status, page = self.ask("GET", path)
            if status == 429:  # Its cache is still being filled.
                time.sleep(0.5)
                continue
            assert status == 200, page
            values |= {each["metadata"]["name"]: each["data"]["value"] for each in page["items"]}
            if not (token := page["metadata"].get("continue")):
                return values, page["metadata"]["resourceVersion"]

    def watched(self, version, count):
        """Return the names in the next events of the test's ConfigMaps, resuming as clients do."""
        names = []
        while len(names) < count:
            path = f"{MAPS}?labelSelector=test&watch=1&resourceVersion={version}"
            with self.open("GET", path) as answer:
                while answer.status == 200 and len(names) < count and (line := answer.readline()):
                    event = json.loads(line)
                    assert event["type"] == "ADDED", str(event)[:500]
                    names.append(event["object"]["metadata"]["name"])
                    version = event["object"]["metadata"]["resourceVersion"]
        return names


def write_while_watching(server, pool, values, halfway=lambda: None):
    _, version = server.listed()
    seen = pool.submit(server.watched, version, len(values))
    for number, (name, value) in enumerate(values.items()):
        if number == len(values) // 2:
            halfway()
        server.create(name, value)
    assert seen.result(PATIENCE) == list(values)


def check_log(lines):
    """Check what kube-apiserver has logged since a kill, but for its attempts to reconnect."""
    ended = [line for line in lines if "no leader" in line or "Terminating all watchers" in line]
    errors = [line for line in lines if line.startswith("E")]
    print(f"it has logged {len(errors)} errors, and {len(ended)} lines about ended watches")
    assert not ended, ended[:5]
    assert len(errors) <= ERRORS_MAX, errors[:5]


def main():
    large = {f"large-{n}": secrets.token_hex(LARGE_BYTES // 2) for n in range(LARGE)}
    small = {f"small-{n}": str(n) for n in range(SMALL)}
    with running_raftd(3) as cluster, ThreadPoolExecutor() as pool:
        server = ApiServer(cluster.folder, cluster.ports.values())
        with server.running():
            print("kube-apiserver is ready")
            write_while_watching(server, pool, large)
            assert server.listed()[0] == server.listed(limit=40)[0] == large
            print(f"{LARGE * LARGE_BYTES // 10**6} MB of ConfigMaps were watched and listed")
        with server.running():
            assert server.listed()[0] == large
            print("after a restart it has them all")
            before = len(server.log_lines())
            write_while_watching(server, pool, small, cluster[cluster.leader()].kill)
            assert server.listed()[0] == large | small
            print(f"none of {SMALL} writes and events was lost when the leader was killed")
            check_log(server.log_lines()[before:])


if __name__ == "__main__":
    main()
