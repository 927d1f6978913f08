"""A client of a raftd cluster on other hosts. Only one of its replicas works at a time.

It reads the same variables as raftctl. Its certificate is limited to the prefix ``orders/``.
"""

import os
import signal
import socket
import sys
import time

from raftwire import AdminError, Client, LockLost


def work(client: Client) -> None:
    """Wait for the lock, then count for as long as this replica holds it."""
    with client.lock("orders/worker", socket.gethostname(), ttl=10) as lock:
        while not lock.lost.is_set():
            last = client.kv.get("orders/count")
            count = int(last.value) + 1 if last else 1
            # With the fence, a replica that has lost the lock cannot write any more.
            client.kv.put("orders/count", str(count), fence=lock)
            print("counted to", count, flush=True)
            lock.lost.wait(1)


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # Leaves the block, and frees the lock.
    with Client(
        os.environ["RAFTCTL_ENDPOINT"].split(","),
        cacert=os.environ["RAFTCTL_CACERT"],
        cert=os.environ["RAFTCTL_CERT"],
        key=os.environ["RAFTCTL_KEY_FILE"],
    ) as client:
        while True:
            try:
                work(client)
            except (AdminError, LockLost) as error:
                print("starting again:", error, flush=True)
                time.sleep(1)


if __name__ == "__main__":
    main()
