"""A cluster whose nodes serve metrics, probes and the live page over HTTP."""

from __future__ import annotations

import contextlib
import http.client
import socket

from prometheus_client.parser import text_string_to_metric_families

from raftctl.ports import free_port
from tests.harness.processes import Cluster


class Web:
    """One node's HTTP port."""

    def __init__(self, port: int) -> None:
        self.port = port

    def get(self, path: str, method: str = "GET") -> tuple[int, bytes, dict[str, str]]:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=10)
        with contextlib.closing(connection):
            connection.request(method, path)
            answer = connection.getresponse()
            return answer.status, answer.read(), dict(answer.getheaders())

    def status(self, path: str) -> int:
        try:
            return self.get(path)[0]
        except OSError:
            return 0

    def metrics(self) -> dict[tuple[str, ...], float]:
        """Return the value of every sample by name and label values."""
        status, body, _ = self.get("/metrics")
        assert status == 200
        return {
            (sample.name, *sample.labels.values()): sample.value
            for family in text_string_to_metric_families(body.decode())
            for sample in family.samples
        }

    def raw(self, data: bytes) -> bytes:
        with socket.create_connection(("127.0.0.1", self.port), timeout=10) as sock:
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                sock.sendall(data)
            answer = b""
            with contextlib.suppress(ConnectionResetError):
                while piece := sock.recv(65536):
                    answer += piece
            return answer


class Watched(Cluster):
    """Nodes that serve HTTP."""

    def __init__(self, size: int, *options: str) -> None:
        super().__init__(size, *options)
        self.web: dict[int, Web] = {}
        for node in self.nodes.values():
            port = free_port()
            self.web[node.id] = Web(port)
            node.arguments += ["--metrics-listen", f"127.0.0.1:{port}"]
