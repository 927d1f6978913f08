"""A joint change that is rolled back, and one that is finalized."""

from raft_counter import Cluster, Counter

from raft import MemStorage

cluster = Cluster([1, 2, 3])
leader = cluster.leader()

# Nodes 4 and 5 do not run, so the joint configuration can commit nothing.
leader.propose_membership_change(([1, 4, 5], []), auto_finalize=False)
cluster.run(ticks=1)
print("joint:", leader.raft.is_in_membership_change())
leader.propose_rollback()
cluster.run(ticks=1)
print("rolled back to", leader.raft.prs.configuration)

# New nodes start empty and get a snapshot from the leader.
cluster.counters[1].add(42, lambda total: None)
for node_id in (4, 5, 6):
    cluster.counters[node_id] = Counter(node_id, MemStorage())
leader.propose_membership_change(([1, 3], [4, 5, 6]))
cluster.run(ticks=10)
del cluster.counters[2]
print("finalized as", cluster.leader().raft.prs.configuration)
print(cluster.totals())
