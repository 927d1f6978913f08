"""Count visits under a lock: python readme_client.py."""

import raftwire

with raftwire.Client("http://127.0.0.1:2379") as client, client.lock("visits") as lock:
    pair = client.kv.get("count")
    count = int(pair.value) + 1 if pair else 1
    client.kv.put("count", str(count), fence=lock)  # Refused if the lock was lost.
    print("count", count, "with fencing token", lock.token)
