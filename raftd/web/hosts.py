"""The names under which a node shows its details to a client without a certificate.

By DNS rebinding a web page can read any port that its visitor reaches, but only under a name of its
own domain.
"""

import ipaddress
import re
import socket
from typing import Final

from raftd.config.daemon_config import DaemonConfig

_PRIVATE_DOMAINS: Final = (".home.arpa", ".internal", ".local", ".localhost", ".svc")
"""Nobody can register a name in these."""


class OwnHosts:
    """The host names of a node: ``header in hosts`` tests a ``Host`` header."""

    def __init__(self, config: DaemonConfig) -> None:
        client_url = config.client_url.partition("://")[2]
        addresses = (config.metrics_listen, config.advertise, config.client_listen, client_url)
        self._names = {_host(each) for each in (socket.gethostname(), *addresses) if each}

    def __contains__(self, header: str) -> bool:
        host = _host(header)
        try:
            ipaddress.ip_address(host)
        except ValueError:
            return "." not in host or host in self._names or host.endswith(_PRIVATE_DOMAINS)
        return True


def _host(address: str) -> str:
    """Return the host of ``host:port``, in lower case."""
    return re.sub(r":\d*/?$", "", address.lower()).strip("[]")
