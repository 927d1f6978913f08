"""A task under a lock: RAFTD=/run/raftd/1.sock celery -A celery_app worker."""

import os
import time

from celery import Celery

from raftwire import AdminError, Client, LockLost

app = Celery("reports")  # The broker is in CELERY_BROKER_URL.
app.conf.beat_schedule = {"report": {"task": "report", "schedule": 60}}

# One client for all: each process of the pool makes its own connections.
client = Client(*os.environ["RAFTD"].split(","))


@app.task(name="report", autoretry_for=(AdminError, LockLost), retry_backoff=True)
def report() -> str:
    """Write the report, unless another worker is doing that."""
    try:
        with client.lock("report", ttl=10, timeout=0) as lock:
            client.kv.put("reports/latest", time.ctime(), fence=lock)
    except TimeoutError:
        return "skipped"
    return "written"
