"""A Raft node inside a Python program: `Node` for asyncio, `BlockingNode` for threads."""

from raftd.embed.blocking_node import BlockingNode
from raftd.embed.node import Node
from raftd.embed.term import Term

__all__ = ["BlockingNode", "Node", "Term"]
