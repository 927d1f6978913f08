"""The leader crashes, another one takes over, and the first one restarts."""

from raft_counter import Cluster, Counter

cluster = Cluster([1, 2, 3])
first = cluster.leader().raft.id
crashed = cluster.counters.pop(first)

second = cluster.leader().raft.id
cluster.counters[second].add(7, lambda total: print("the new leader answers", total))
cluster.run(ticks=1)

cluster.counters[first] = Counter(first, crashed.storage, crashed.total, crashed.applied)
cluster.run(ticks=5)
print(cluster.totals())
