"""Be listed while working: python lease_registry.py NAME /run/raftd/1.sock."""

import sys

from raftwire import Client

with Client(*sys.argv[2:]) as client:
    with client.lease(10) as lease:
        client.kv.put(f"workers/{sys.argv[1]}", "10.0.0.7:8000", lease=lease)
        for _ in range(3):
            if lease.lost.is_set():
                break  # The block then raises LeaseLost.
            print("workers:", client.kv.count("workers/"))
    print("workers:", client.kv.count("workers/"))
