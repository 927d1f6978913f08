"""While a node runs, --check-config takes only the ports that it really has for its own."""

import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from raftctl.ports import free_port
from raftd.check_config import check_restart
from raftd.config.daemon_config import load
from tests.harness.processes import environment, running_cluster


def listening(ip, port):
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    try:
        return socket.create_server((ip, port), family=family, dualstack_ipv6="::ffff:" in ip)
    except (OSError, ValueError):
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
        problems = check_restart(running, following, None)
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
