"""Clients that cannot use TLS 1.3: those of listed networks without TLS, and those with TLS 1.2."""

import contextlib
import http.client
import os
import shutil
import socket
import ssl
import subprocess
import sys
import uuid

import pytest

from raftctl.ports import free_port
from raftd.config.daemon_config import ConfigError, load
from raftwire import AdminError, Client, Code
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.servers import Port, Ports, b64
from tests.harness.ctl import run_ctl
from tests.harness.processes import Cluster, running_cluster, wait_for

# --- the settings -----------------------------------------------------------------------------


def settings(**flags):
    given = {"node_id": "1", "peers": "1=127.0.0.1:7001", "client_listen": "10.0.0.1:2379"}
    return load(given | flags, {})


def test_only_the_listed_networks_are_admitted():
    config = settings(plaintext_clients=["10.0.0.0/24, 192.168.1.7", "fd00::/64"])
    admitted = ["10.0.0.200", "192.168.1.7", "fd00::5"]
    others = ["10.0.1.1", "192.168.1.8", "127.0.0.1", "fd01::5", "::a00:1", "fe80::1%eth0", ""]
    assert [host for host in admitted + others if config.admits_plaintext(host)] == admitted
    assert (config.client_url, config.warnings) == ("http://10.0.0.1:2379", ())
    assert "not a private network" in settings(plaintext_clients="0.0.0.0/0").warnings[0]


def test_a_mapped_address_names_a_client_of_ipv4():
    config = settings(plaintext_clients="::ffff:10.9.0.2,::ffff:10.8.0.0/112")
    hosts = ["10.9.0.2", "10.8.3.4", "10.9.0.3"]
    assert [config.admits_plaintext(host) for host in hosts] == [True, True, False]


def test_a_port_on_all_ipv6_addresses_serves_ipv4_too(ipv6):
    port = free_port()
    with running_cluster(1, f"--client-listen=[::]:{port}", "--plaintext-clients=127.0.0.1,::1"):
        for host in ("127.0.0.1", "::1"):
            with contextlib.closing(http.client.HTTPConnection(host, port, 60)) as connection:
                connection.request("GET", "/version")
                assert connection.getresponse().status == 200
        with pytest.raises(ConnectionError):
            get_from("127.0.0.2", port)


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ({}, "--plaintext-clients"),
        ({"plaintext_clients": ""}, "--client-listen needs --tls-cert"),
        ({"plaintext_clients": "10.0.0.5/8"}, "write 10.0.0.0/8, or 10.0.0.5 alone"),
        ({"plaintext_clients": "app.example.org"}, "is not a network"),
        ({"plaintext_clients": "10.0.0.0/33"}, "is not a network"),
        ({"plaintext_clients": "10.0.0.0/8", "insecure_clients": True}, "exclude each other"),
        ({"plaintext_clients": "10.0.0.0/8", "client_ca": "ca.crt"}, "needs --tls-cert"),
        ({"plaintext_clients": "10.0.0.0/8", "client_advertise": "https://a:1"}, "as http://"),
        ({"client_tls_min_version": "1.1"}, "neither 1.2 nor 1.3"),
    ],
)
def test_unsafe_and_unclear_settings_are_refused(flags, text):
    with pytest.raises(ConfigError, match=text):
        settings(**flags)


# --- one port with and without TLS ------------------------------------------------------------


@pytest.fixture(scope="module")
def ports():
    """Node 1 admits plaintext from 127.0.0.1, and TLS 1.2. Node 2 has the defaults."""
    with Cluster(2) as cluster:
        found = Ports(cluster)
        cluster[1].arguments += ["--plaintext-clients=127.0.0.1", "--client-tls-min-version=1.2"]
        cluster.start()
        yield found


def get_from(host, port):
    connection = http.client.HTTPConnection("127.0.0.1", port, 60, source_address=(host, 0))
    with contextlib.closing(connection):
        connection.request("GET", "/version")
        return connection.getresponse().status


def test_plaintext_is_served_beside_tls_but_only_from_its_networks(ports):
    port = Port(ports.ports[1])
    assert "header" in port.post("kv/put", {"key": b64("plain"), "value": b64("json")})
    with GrpcClient(port.address) as plain, ports.grpc("reader", 1) as reader:
        assert plain.call("kv/put", key=b"plain", prev_kv=True).prev_kv.value == b"json"
        assert reader.call("kv/range", key=b"plain").count == 1
    # A certificate keeps its own rights, also from such a network.
    assert ports.post("kv/put", {"key": b64("plain")}, "client-reader")[0] == 403
    log = ports.cluster[1].log_path
    wait_for("the audit log", lambda: '"client": "plaintext:127.0.0.1"' in log.read_text())
    assert get_from("127.0.0.1", ports.ports[1]) == 200
    for host, node_id in (("127.0.0.2", 1), ("127.0.0.1", 2)):
        with pytest.raises((OSError, http.client.HTTPException)):
            get_from(host, ports.ports[node_id])


def test_a_plaintext_client_never_administers(ports, tmp_path):
    url = f"http://127.0.0.1:{ports.ports[1]}"
    with Client(url, timeout=30) as client:
        client.kv.put("data", "yes")
        with pytest.raises(AdminError) as raised:
            client.config()
        assert raised.value.code == Code.PERMISSION
    for command in (
        ["member", "remove", "2", "--yes"],
        ["transfer-leader", "2"],
        ["snapshot", "save", str(tmp_path / "backup")],
        ["tls", "deny", "writer"],
        ["reload"],
    ):
        ran = run_ctl("--endpoint", url, "--json", "--timeout", "30s", *command)
        assert ran.json["error"]["code"] == Code.PERMISSION, command


def test_doctor_warns_of_plaintext_clients(ports):
    texts = [run_ctl("-s", str(ports.cluster[n].socket), "doctor").out for n in (1, 2)]
    assert ["every host in 127.0.0.1/32" in text for text in texts] == [True, False]


def tls_1_2(ports, name):
    context = ssl.create_default_context(cafile=ports.tls / "ca.crt")
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(ports.tls / f"{name}.crt", ports.tls / f"{name}.key")
    return context


def put_over(context, port, session=None):
    """Return the status of a put, the session, and whether that was resumed."""
    with (
        socket.create_connection(("127.0.0.1", port), 60) as sock,
        context.wrap_socket(sock, server_hostname="127.0.0.1", session=session) as tls,
    ):
        tls.sendall(b'POST /v3/kv/put HTTP/1.0\r\nContent-Length: 14\r\n\r\n{"key":"aw=="}')
        return int(tls.recv(1000).split()[1]), tls.session, tls.session_reused


@pytest.mark.parametrize(("name", "status"), [("client-writer", 200), ("client-reader", 403)])
def test_tls_1_2_is_admitted_on_request_and_a_resumed_session_keeps_its_rights(ports, name, status):
    context = tls_1_2(ports, name)
    found, session, _ = put_over(context, ports.ports[1])
    again, _, resumed = put_over(context, ports.ports[1], session)
    assert (found, again, resumed) == (status, status, True)
    with pytest.raises(ssl.SSLError, match="protocol version"):
        put_over(context, ports.ports[2])


def test_tls_1_2_is_refused_with_weak_ciphers_and_between_members(ports):
    weak = tls_1_2(ports, "client-writer")
    weak.set_ciphers("ECDHE+AES:!AESGCM:!AESCCM")
    with pytest.raises(ssl.SSLError, match="handshake failure"):
        put_over(weak, ports.ports[1])
    peer_port = int(ports.cluster[1].address.rpartition(":")[2])
    with pytest.raises((ssl.SSLError, ConnectionError)):
        put_over(tls_1_2(ports, "node-2"), peer_port)


# --- from another host ------------------------------------------------------------------------

AETCD = """
import asyncio, sys, aetcd

async def main():
    async with aetcd.Client(sys.argv[1], 2379, timeout=60, options={"grpc.enable_http_proxy": 0}) as etcd:
        await etcd.put(b"far", b"first")
        watch = await etcd.watch(b"far")
        async with etcd.lock(b"far", ttl=60):
            await etcd.put(b"far", b"away")
        print((await anext(aiter(watch))).kv.value.decode())

asyncio.run(main())
"""  # noqa: E501


@contextlib.contextmanager
def two_hosts():
    """Yield the commands that run a program on a server and on a client. Two networks join them."""

    def ip(*arguments):
        subprocess.run(["ip", *arguments], check=True, capture_output=True)

    names = [f"raftd-{role}-{uuid.uuid4().hex[:8]}" for role in ("server", "client")]
    with contextlib.ExitStack() as stack:
        try:
            for name in names:
                ip("netns", "add", name)
                stack.callback(ip, "netns", "delete", name)
            ip(
                "-n",
                names[0],
                "link",
                "add",
                "wire",
                "type",
                "veth",
                "peer",
                "wire",
                "netns",
                names[1],
            )
        except subprocess.CalledProcessError as error:
            pytest.skip(f"cannot make network namespaces: {error.stderr.decode()}")
        for number, name in enumerate(names, 1):
            for network in ("10.1.0", "10.2.0"):
                ip("-n", name, "address", "add", f"{network}.{number}/24", "dev", "wire")
            for link in ("lo", "wire"):
                ip("-n", name, "link", "set", link, "up")
        yield [["ip", "netns", "exec", name] for name in names]


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("ip"), reason="needs root and ip")
def test_aetcd_from_another_network_namespace():
    options = "--client-listen", "0.0.0.0:2379", "--plaintext-clients", "10.1.0.0/24"
    with two_hosts() as (on_server, on_client), Cluster(1, *options) as cluster:
        cluster[1].prefix = on_server
        cluster.start()
        listed, other = (
            subprocess.run(
                [*on_client, sys.executable, "-c", AETCD, host],
                capture_output=True,
                text=True,
                timeout=120,
                check=False,
            )
            for host in ("10.1.0.1", "10.2.0.1")
        )
        assert listed.stdout == "away\n", listed.stderr
        assert "ConnectionFailedError" in other.stderr
        log = cluster[1].log_path
        wait_for("the refusal", lambda: "not in --plaintext-clients" in log.read_text())
        assert '"client": "plaintext:10.1.0.2"' in log.read_text()
