"""A Raft node inside a Python program: for asyncio, for threads, or for several processes."""

from raftd.embed.blocking_node import BlockingNode
from raftd.embed.node import Node
from raftd.embed.options import NodeOptions
from raftd.embed.shared_node import SharedNode
from raftd.embed.term import Term

__all__ = ["BlockingNode", "Node", "NodeOptions", "SharedNode", "Term"]
