"""Periodic work beside the Raft loop: the clock, versions, leases, compaction, space."""
