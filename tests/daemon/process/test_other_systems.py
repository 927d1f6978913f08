"""raftd without the system calls, socket options and /proc of Linux, as on macOS."""

from __future__ import annotations

import os
from pathlib import Path

from tests.harness.processes import Cluster, environment

AS_ELSEWHERE = """
import errno, os, socket, sys

for module, names in (
    (os, "fdatasync memfd_create pidfd_open posix_fadvise posix_fallocate sched_getaffinity"),
    (socket, "SO_BINDTODEVICE TCP_KEEPIDLE TCP_USER_TIMEOUT"),
):
    for name in names.split():
        if hasattr(module, name):
            delattr(module, name)
isdir = os.path.isdir
os.path.isdir = lambda path: not str(path).startswith("/proc") and isdir(path)

def hide(event, args):
    if event in ("open", "socket.bind", "os.listdir") and "/proc/" in str(args):
        raise FileNotFoundError(errno.ENOENT, "there is no /proc")

sys.addaudithook(hide)
"""


def test_a_node_runs_without_linux_specific_calls(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(AS_ELSEWHERE)
    with Cluster(1, "--state-machine", "kv") as cluster:
        node = cluster[1]
        node.variables["PYTHONPATH"] = f"{tmp_path}{os.pathsep}{environment()['PYTHONPATH']}"
        cluster.start()
        with node.client() as client:
            client.kv.put("k", "v" * 100_000)
            assert client.snapshot_create().snapshot.index
            assert client.status().rss_bytes == 0, "/proc was read"
        node.kill()
        cluster.start()
        with node.client() as client:
            assert client.kv.get("k") is not None
