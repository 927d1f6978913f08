"""Take a lock from another host: python lock_remote.py https://HOST:2379 ..."""

import sys

from raftwire import Client

client = Client(
    *sys.argv[1:], cacert="tls/ca.crt", cert="tls/client-orders.crt", key="tls/client-orders.key"
)
with client, client.lock("orders/nightly") as lock:
    client.kv.put("orders/report", "written", fence=lock)
    print("written with fencing token", lock.token)
