"""While a node runs, --check-config takes only the ports that it really has for its own."""

import socket
import subprocess
import sys

import pytest

from tests.harness.processes import environment, running_cluster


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
