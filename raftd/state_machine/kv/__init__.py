"""The key-value store ``kv``: revisions, transactions, leases and watches as in etcd 3."""

from raftd.state_machine.kv.machine import KvMachine

__all__ = ["KvMachine"]
