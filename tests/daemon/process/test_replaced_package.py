"""pip may replace the package under a running node, so the node must not load any of it late."""

import re
import socket

from raftctl.ports import free_port
from tests.harness.ctl import on
from tests.harness.processes import DEADLINE, Cluster

HTTP_2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


def test_a_node_that_serves_imports_none_of_its_modules():
    port = free_port()
    with Cluster(1, "--insecure-clients", f"--client-listen=127.0.0.1:{port}") as cluster:
        node = cluster[1]
        node.variables["PYTHONPROFILEIMPORTTIME"] = "1"
        cluster.start()

        def imported():
            return set(re.findall(r"\| +((?:raft|ngh2)\S*)$", node.log_path.read_text(), re.M))

        at_start = imported()
        assert "raftd.daemon" in at_start
        for request in (HTTP_2_PREFACE, b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"):
            with socket.create_connection(("127.0.0.1", port), DEADLINE) as connection:
                connection.sendall(request)
                assert connection.recv(1)
        for command in ("kv put a b", "metrics", "reload", "snapshot create", "verify"):
            assert on(node, "--timeout", "60s", *command.split()).code == 0
        assert imported() == at_start
