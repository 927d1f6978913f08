"""Free ports for daemons that are started later."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest

from raftctl.ports import free_port


def test_a_free_port_is_reserved_for_the_daemon() -> None:
    port = free_port()
    other = subprocess.run(
        [sys.executable, "-c", f"import socket; socket.socket().bind(('127.0.0.1', {port}))"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert "Address already in use" in other.stderr
    for _ in range(2):
        with socket.create_server(("127.0.0.1", port)), pytest.raises(OSError, match="in use"):
            socket.socket().bind(("127.0.0.1", port))


def test_a_limit_of_open_files_is_named():
    program = (
        "import resource; from raftctl.ports import free_port;"
        " resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3)); free_port()"
    )
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert b"Too many open files" in ended.stderr
