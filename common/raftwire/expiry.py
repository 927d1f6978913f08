"""How a node and raftctl speak of TLS files that expire."""

from typing import Final

RENEWAL: Final = {
    "certificate": "raftctl tls issue {node} --renew",
    "CA certificate": "raftctl tls init --dir NEW, and issue certificates with it",
    "revocation list": "raftctl tls revoke",
    "client CA certificate": "make a new one as in raftctl-tls(1)",
}
"""The files that expire, and how each is renewed."""


def time_left(seconds: float) -> str:
    """Format a duration, rounded down, such as ``5 hours``."""
    for unit, length in (("day", 86400), ("hour", 3600), ("minute", 60)):
        if seconds >= 2 * length:
            return f"{int(seconds // length)} {unit}s"
    return f"{max(0, int(seconds))} seconds"
