"""A Raft node inside a Python program: `Node` for asyncio, `BlockingNode` for threads."""

from raftd.embed.node import BlockingNode, Node, Term

__all__ = ["BlockingNode", "Node", "Term"]
