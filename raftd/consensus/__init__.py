"""One member of a group: the loop that owns the Raft core, and what waits on it."""
