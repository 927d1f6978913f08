"""A linearizable read that writes nothing to the log."""

from raft_counter import Cluster

cluster = Cluster([1, 2, 3])
leader = cluster.leader()
counter = cluster.counters[leader.raft.id]
counter.add(5, lambda total: None)
cluster.run(ticks=1)

leader.read_index(b"read 1")
cluster.run(ticks=1)
for read in counter.reads:
    if counter.applied >= read.index:
        print(read.request_ctx, "sees", counter.total)
