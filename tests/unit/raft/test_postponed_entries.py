"""Committed entries that an application gives back come again, and are counted once."""

import pytest

from raft import Config, MemStorage, RawNode
from raft.errors import ViolatesContract


def test_postponed_entries_come_first_in_the_next_ready():
    storage = MemStorage.new_with_conf_state(([1], []))
    node = RawNode(Config(id=1, max_uncommitted_size=2**20), storage)
    node.campaign()
    for data in (b"a", b"bb", b"ccc"):
        node.propose(b"", data)
    ready = node.ready()
    storage.append(ready.entries)
    node.advance(ready)

    ready = node.ready()
    *done, second, third = ready.committed_entries
    with pytest.raises(ViolatesContract, match="cannot be postponed"):
        node.postpone_apply([second])
    node.postpone_apply([second, third])
    node.advance(ready)
    assert (node.raft.raft_log.applied, node.raft.uncommitted.size) == (done[-1].index, 5)

    assert node.has_ready()
    assert node.ready().committed_entries == [second, third]
    assert node.raft.uncommitted.size == 0
    with pytest.raises(ViolatesContract, match="cannot be postponed"):
        node.postpone_apply([done[-1], second, third])
