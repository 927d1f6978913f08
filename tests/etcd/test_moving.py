"""The manual's way of moving from etcd."""

import subprocess
from pathlib import Path

from tests.etcd.servers import b64, running_etcd, running_raftd
from tests.harness.needs import needs
from tests.harness.processes import wait_for

SCRIPT = Path(__file__).parents[2] / "man" / "examples" / "move_from_etcd.sh"


def contents(port):
    found = port.post("kv/range", {"key": b64("\0"), "range_end": b64("\0")})
    return {pair["key"]: pair.get("value") for pair in found.get("kvs", ())}


@needs("etcd", "etcdctl")
def test_the_script_copies_keys_and_the_changes_made_meanwhile():
    with running_etcd() as old, running_raftd() as cluster:
        new = cluster.ports[1]
        puts = [{"request_put": {"key": b64(f"z/{n}"), "value": b64(str(n))}} for n in range(100)]
        old.post("kv/txn", {"success": puts})
        old.post("kv/put", {"key": b64(b"\xff\0"), "value": b64(bytes(1_400_000))})
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(["sh", SCRIPT, old.address, new.address], **pipes) as script:
            try:
                wait_for("the copy to begin", lambda: b64("z/0") in contents(new))
                old.post("kv/deleterange", {"key": b64("z/1"), "range_end": b64("z/2")})
                old.post("kv/put", {"key": b64("z/5"), "value": b64("changed")})
            finally:
                printed, _ = script.communicate("\n", timeout=120)
        assert printed.endswith("etcd has 91 keys, raftd has 91.\n")
        assert contents(new) == contents(old)
