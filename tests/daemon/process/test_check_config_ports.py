"""While a node runs, --check-config takes only the ports that it really has for its own."""

import asyncio
import errno
import socket
import subprocess
import sys
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from raftctl.ports import free_port
from raftd.check_config import check_restart
from raftd.check_ports import check_ports
from raftd.config.daemon_config import load
from raftd.next_start import NextStart
from raftd.storage.data_dir import Folders
from raftd.transport.listen import bound_addresses, listen
from raftwire import Client
from tests.harness.ctl import on
from tests.harness.processes import DEADLINE, Cluster, environment, running_cluster


def folders_of(config):
    return Folders(config.data_dir, config.data_dir / "db")


def listening(ip, port):
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    try:
        return socket.create_server((ip, port), family=family, dualstack_ipv6="::ffff:" in ip)
    except OSError, ValueError:
        if family == socket.AF_INET:
            raise
        pytest.skip("this host has no IPv6")


@pytest.mark.skipif(sys.platform != "linux", reason="needs several addresses of the loopback")
@pytest.mark.parametrize(
    ("own", "other", "wanted", "is_taken"),
    [
        ("127.0.0.1", "127.0.0.2", "127.0.0.1", False),
        ("127.0.0.1", "127.0.0.2", "127.0.0.2", True),
        ("127.0.0.1", "127.0.0.2", "127.0.0.3", False),
        ("127.0.0.1", "127.0.0.2", "0.0.0.0", True),
        ("127.0.0.1", "::ffff:127.0.0.2", "0.0.0.0", True),
        ("127.0.0.1", "::1", "0.0.0.0", False),
        ("127.0.0.1", "::1", "[::]", True),
        ("127.0.0.1", None, "0.0.0.0", False),
        ("127.0.0.1", None, "localhost", False),
        ("0.0.0.0", None, "127.0.0.2", False),
        ("0.0.0.0", "::1", "[::1]", True),
        ("0.0.0.0", "::1", "[::]", True),
    ],
)
def test_the_same_port_on_another_address_is_not_the_nodes(short_dir, own, other, wanted, is_taken):
    port = free_port()
    flags = {"node_id": 1, "peers": f"1=127.0.0.1:{free_port()}", "data_dir": str(short_dir)}
    flags["admin_socket"] = str(short_dir / "1.sock")
    running, following = (
        load({**flags, "metrics_listen": f"{ip}:{port}"}, {}) for ip in (own, wanted)
    )
    with ExitStack() as stack:
        for ip in filter(None, (own, other)):
            stack.enter_context(listening(ip, port))
        problems = check_restart(running, following, None, folders_of(running), [f"{own}:{port}"])
    assert problems == is_taken * [f"--metrics-listen {wanted}:{port} is in use by another process"]


@pytest.mark.long
def test_a_new_port_that_another_process_has_is_reported():
    with running_cluster(1) as cluster, socket.create_server(("127.0.0.1", 0)) as other:
        node = cluster[1]
        with node.client(timeout=30.0) as client:
            own = next(item.value for item in client.config().items if item.key == "listen.peer")

        def check(*more):
            place = ("--data-dir", node.data_dir, "--admin-socket", node.socket)
            command = [sys.executable, "-m", "raftd", "--check-config", "--id", "1", *place]
            command += ["--peers", f"1={own}", *more]
            return subprocess.run(
                command, env=environment(), capture_output=True, text=True, check=False
            )

        assert check().returncode == 0
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        ran = check("--metrics-listen", taken)
        assert ran.returncode == 2
        assert ran.stderr == f"raftd: --metrics-listen {taken} is in use by another process\n"
        port = int(own.rpartition(":")[2])
        with socket.create_server(("127.0.0.2", port)):
            assert check().returncode == 0
            assert "in use" in check("--listen", f"127.0.0.2:{port}").stderr


MOVING_NAME = """
import pathlib, socket
def look_up(host, *more, real=socket.getaddrinfo, **named):
    return real(pathlib.Path("ip").read_text() if host == "moving.test" else host, *more, **named)
socket.getaddrinfo = look_up
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs several addresses of the loopback")
def test_a_node_owns_the_address_that_its_name_had_at_the_start():
    port = free_port()
    with Cluster(1) as cluster, listening("127.0.0.2", port):
        node, file, ip = cluster[1], cluster.folder / "raftd.toml", cluster.folder / "ip"
        ip.write_text("127.0.0.1")
        file.write_text(f"http.listen = 'moving.test:{port}'")
        node.customize(MOVING_NAME)
        node.arguments += ["--config", str(file)]
        cluster.start()
        ip.write_text("127.0.0.2")
        with node.client(DEADLINE) as client:
            client.reload()
            (problem,) = client.status().settings_problems
            assert "in use by another process" in problem
            file.write_text(f"http.listen = '127.0.0.1:{port}'")
            client.reload()
            assert not client.status().settings_problems


def with_metrics_at(address):
    return load(
        {"node_id": 1, "peers": f"1=127.0.0.1:{free_port()}", "metrics_listen": address}, {}
    )


def test_from_outside_a_name_may_stand_for_any_address():
    port = free_port()
    with listening("127.0.0.1", port):
        config = with_metrics_at(f"127.0.0.1:{port}")
        assert not list(check_ports(config, [f"localhost:{port}"]))
        assert list(check_ports(config, [f"localhost:{port + 1}"]))


def test_a_mapped_address_on_which_no_node_can_listen_is_reported():
    (problem,) = check_ports(with_metrics_at(f"[::ffff:127.0.0.1]:{free_port()}"), [])
    assert problem.startswith("cannot listen on --metrics-listen")


def test_a_port_that_the_node_binds_during_a_check_is_its_own(short_dir):
    flags = {"data_dir": str(short_dir), "admin_socket": str(short_dir / "1.sock")}
    config = load({**flags, "node_id": 1, "peers": f"1=127.0.0.1:{free_port()}"}, {})
    read_again, accepting, reports = config.read_again, [], []

    async def main():
        loop = asyncio.get_running_loop()

        def bind_and_read():
            if not accepting:
                binding = asyncio.run_coroutine_threadsafe(listen(config.listen, Mock()), loop)
                accepting.extend(binding.result())
            return read_again()

        config.read_again = bind_and_read
        next_start = NextStart(config, None, folders_of(config), Mock(), reports.append)
        checking = asyncio.create_task(next_start.run())
        await next_start.check_soon().wait()
        checking.cancel()

    asyncio.run(main())
    assert accepting
    assert reports == [()]


@pytest.mark.parametrize(("zone", "is_taken"), [(1, False), (2, True)])
def test_a_link_local_address_in_another_zone_is_not_the_nodes(monkeypatch, zone, is_taken):
    def bind(sock, target):
        if sock.family == socket.AF_INET6:
            raise OSError(errno.EADDRINUSE, "in use")

    listening("::1", 0).close()
    config = with_metrics_at(f"[fe80::1%{zone}]:9000")
    monkeypatch.setattr(socket.socket, "bind", bind)
    assert len(list(check_ports(config, ["[fe80::1%1]:9000"]))) == is_taken


def test_a_move_to_all_interfaces_meets_the_same_address_in_another_zone(monkeypatch):
    with listening("::1", port := free_port()):  # So that bind() fails.
        config, own = with_metrics_at(f"[::]:{port}"), [f"[fe80::1%1]:{port}"]
        for sockets in (1, 2):
            monkeypatch.setattr(
                "raftd.check_ports._listening_ips", lambda _, n=sockets: n * ["fe80::1"]
            )
            assert len(list(check_ports(config, own))) == sockets - 1


@pytest.mark.parametrize("zone", ["1", socket.if_indextoname(1)])
def test_the_zone_of_an_address_that_is_not_link_local_is_ignored(zone):
    listening("::1", 0).close()
    config = with_metrics_at(f"[::1%{zone}]:{free_port()}")

    async def main():
        accepting = await listen(config.metrics_listen, Mock())
        assert len(accepting) == 1
        assert not list(check_ports(config, bound_addresses()))
        assert not list(check_ports(config, [config.metrics_listen]))

    asyncio.run(main())


def test_members_and_clients_reach_an_address_with_a_needless_zone():
    listening("::1", 0).close()
    host = f"[::1%{socket.if_indextoname(1)}]"
    with Cluster(2) as cluster:
        addresses = {node_id: f"{host}:{free_port()}" for node_id in cluster.nodes}
        peers = ",".join(f"{node_id}={address}" for node_id, address in addresses.items())
        file, clients = cluster.folder / "raftd.toml", f"{host}:{free_port()}"
        file.write_text(f"cluster.peers = '{peers}'\nruntime.loop = 'asyncio'\n")
        for node in cluster.nodes.values():
            node.address, node.arguments = addresses[node.id], ["--config", str(file)]
        cluster[1].arguments += ["--client-listen", clients, "--insecure-clients"]
        cluster.start()
        with Client(f"http://{clients}", timeout=DEADLINE, discover=False) as client:
            assert client.status().id == 1
        assert cluster[2].terminate() == 0
        assert "node 1 listens at" in on(cluster[2], "doctor", "--config", str(file)).out
