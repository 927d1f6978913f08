"""Data on disk: the key-value store, the Raft log in it, and the node's identity."""
