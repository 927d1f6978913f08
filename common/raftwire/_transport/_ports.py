"""Ports that stay free until a node listens on them, and while it is down."""

import socket
import sys


class ReservedPort:
    """A port of the loopback interface.

    On Linux a socket stays bound to it without listening. A node can listen there, but the kernel
    does not hand the port out as a free one.

    Args:
        port: 0 lets the kernel choose. One that is in use or reserved raises OSError.

    Attributes:
        address: ``host:port``.
    """

    def __init__(self, port: int = 0) -> None:
        self._socket = socket.socket()
        try:
            self._socket.bind(("127.0.0.1", port))
        except OSError:
            self.release()
            raise
        # Set after the bind, which therefore fails on a port that another process has reserved.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.address = f"127.0.0.1:{self._socket.getsockname()[1]}"
        if sys.platform != "linux":
            self.release()

    def release(self) -> None:
        self._socket.close()
