"""Clusters whose links pass through proxies, so that a test can cut, slow or thin each one.

Example::

    with ProxiedCluster(3) as cluster:
        cluster.start()
        cluster.links.thin(between([3], [1, 2]), kbit=256)
        cluster.links.rule(between([1], [2]), CUT)
"""

from __future__ import annotations

from raftctl.ports import free_port
from tests.harness.processes import Cluster, Node
from tests.torture.proxy import Proxies


class ProxiedCluster(Cluster):
    """A `Cluster` with a proxy at the address of each node; ``links`` sets their rules."""

    def __init__(self, size: int = 3, *options: str) -> None:
        self.links = Proxies()
        self._listen: dict[int, str] = {}
        super().__init__(size, *options)
        for node in self.nodes.values():
            node.arguments += self._listening(node)

    def _new(self, node_id: int) -> Node:
        node, port = super()._new(node_id), free_port()
        self.links.listen(node_id, int(node.address.rpartition(":")[2]), port)
        self._listen[node_id] = f"127.0.0.1:{port}"
        return node

    def _listening(self, node: Node) -> list[str]:
        return ["--listen", self._listen[node.id], "--advertise", node.address]

    def close(self) -> None:
        """Kill every node, and stop the proxies."""
        super().close()
        self.links.close()
