"""The loop that owns the Raft core, and the proposals and reads that wait for it."""
