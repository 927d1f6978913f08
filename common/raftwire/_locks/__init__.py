"""Leases that a client renews, and the locks and elections on top of them, for both clients."""
