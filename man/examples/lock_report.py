"""Write a report under a lock: python lock_report.py /run/raftd/1.sock."""

import sys

from raftwire import Client, LockLost

with Client(*sys.argv[1:]) as client:
    try:
        with client.lock("report", ttl=10, timeout=1) as lock:
            for part in ("sales", "stock"):
                # Refused, with LockLost, if another client may hold the lock by now.
                client.kv.put(f"reports/{part}", "done", fence=lock)
            print("written")
    except TimeoutError:
        print("another client is writing it")
    except LockLost as error:
        sys.exit(str(error))
