"""Programs that were written for etcd, unchanged. man/etcd.md lists them."""

import asyncio
import contextlib
import http.client
import json
import shutil
import subprocess

import aetcd
import pytest

from raftctl.ports import free_port
from tests.etcd.servers import Port, running_raftd
from tests.harness.needs import needs
from tests.harness.processes import wait_for


@contextlib.contextmanager
def running(*command):
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@needs("etcdctl")
def test_a_password_is_harmless_to_etcdctl_and_must_be_removed_for_aetcd():
    async def log_in(port):
        async with aetcd.Client("127.0.0.1", port.number, "app", "secret"):
            pass

    with running_raftd() as cluster:
        assert "OK" in cluster.ports[1].etcdctl("--user=app:secret", "put", "k", "v").split()
        with pytest.raises(aetcd.ClientError, match="authentication is not enabled"):
            asyncio.run(log_in(cluster.ports[1]))


@pytest.mark.long
@needs("etcd", "etcdctl")
def test_etcds_grpc_proxy_outlasts_the_leader(tmp_path):
    proxy = Port(free_port())
    with running_raftd(3) as cluster:
        flags = {
            "endpoints": ",".join(port.address for port in cluster.ports.values()),
            "listen-addr": proxy.address,
            "advertise-client-url": proxy.address,
            "data-dir": tmp_path,
        }
        with running("etcd", "grpc-proxy", "start", *(f"--{k}={v}" for k, v in flags.items())):
            wait_for("the proxy", lambda: "OK" in proxy.etcdctl("put", "k", "before"))
            command = proxy.etcdctl_command("watch", "k", "--rev=1")
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watch:
                try:
                    assert "before\n" in iter(watch.stdout.readline, "")
                    cluster[cluster.leader()].kill()
                    wait_for("a put", lambda: "OK" in proxy.etcdctl("put", "k", "after"))
                    assert "after\n" in iter(watch.stdout.readline, "")
                finally:
                    watch.kill()


class Vault:
    """One Vault server on loopback, with a password for etcd in its settings."""

    def __init__(self, folder, ports):
        self._port, peers = Port(free_port()), f"127.0.0.1:{free_port()}"
        storage = {
            "address": ",".join(f"http://{port.address}" for port in ports),
            "etcd_api": "v3",
            "ha_enabled": "true",
            "username": "vault",
            "password": "secret",
        }
        listener = {"address": self._port.address, "cluster_address": peers, "tls_disable": True}
        settings = {
            "storage": {"etcd": storage},
            "listener": {"tcp": listener},
            "api_addr": f"http://{self._port.address}",
            "cluster_addr": f"https://{peers}",
            "disable_mlock": True,
        }
        (path := folder / f"{self._port.number}.json").write_text(json.dumps(settings))
        self.command = "vault", "server", f"-config={path}"

    def ask(self, method, path, body=None, token=""):
        """Return the answer; empty if there is none."""
        with self._port.connect() as connection, contextlib.suppress(*_NO_ANSWER):
            text = body and json.dumps(body)
            connection.request(method, f"/v1/{path}", text, {"X-Vault-Token": token})
            return json.loads(connection.getresponse().read() or "{}")
        return {}

    def is_active(self):
        return self.ask("GET", "sys/health").get("standby") is False


_NO_ANSWER = (OSError, http.client.HTTPException)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("vault"), reason="needs vault, as from conda-forge")
def test_vault_keeps_its_secrets_when_the_leader_and_the_active_server_are_killed(tmp_path):
    with running_raftd(3) as cluster:
        first, second = (Vault(tmp_path, cluster.ports.values()) for _ in range(2))
        with running(*first.command) as active, running(*second.command):
            for vault in (first, second):
                wait_for("Vault", lambda vault=vault: vault.ask("GET", "sys/seal-status"), 120)
            made = first.ask("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
            token, key = made["root_token"], {"key": made["keys"][0]}
            first.ask("PUT", "sys/unseal", key)
            wait_for("the first server to be active", first.is_active, 120)
            assert second.ask("PUT", "sys/unseal", key)["sealed"] is False
            first.ask("POST", "sys/mounts/kv", {"type": "kv"}, token)
            cluster[cluster.leader()].kill()

            def stored():
                first.ask("POST", "kv/door", {"code": "1234"}, token)
                return "data" in first.ask("GET", "kv/door", token=token)

            wait_for("a write", stored)
            assert not second.is_active()
            active.kill()
            wait_for("the second server to be active", second.is_active, 120)
            assert second.ask("GET", "kv/door", token=token)["data"] == {"code": "1234"}
