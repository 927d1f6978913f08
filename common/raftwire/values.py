"""How durations, sizes, node ids and addresses are written, in settings and on command lines.

Each function returns the value, or raises ValueError with a sentence that says what is accepted.
"""

from __future__ import annotations

import re
from typing import Final

from raftwire.limits import NUMBER_MAX

_DURATION_UNITS: Final = {"us": 1e-6, "ms": 1e-3, "": 1.0, "s": 1.0, "m": 60.0, "h": 3600.0}
_SIZE_UNITS: Final = {
    "": 1, "B": 1,
    "KB": 10**3, "MB": 10**6, "GB": 10**9,
    "KIB": 2**10, "MIB": 2**20, "GIB": 2**30,
}  # fmt: skip
_SECONDS_MAX: Final = 1e9


def parse_duration(text: str) -> float:
    """Return the seconds in a text such as ``100ms``, ``1.5s``, ``2m``; without a unit: seconds."""
    found = re.fullmatch(r"\s*([0-9]+(?:\.[0-9]+)?)\s*(us|ms|s|m|h|)\s*", text)
    if found is None:
        raise ValueError(f"{text!r} is not a duration: write a number and us, ms, s, m or h")
    seconds = float(found[1]) * _DURATION_UNITS[found[2]]
    if seconds > _SECONDS_MAX:
        raise ValueError(f"{text!r} is too long: the maximum is {_SECONDS_MAX:.0f} seconds")
    return seconds


def parse_size(text: str) -> int:
    """Return the bytes in a text such as ``64MiB``, ``512 KiB`` or ``4096``."""
    found = re.fullmatch(r"\s*([0-9]+)\s*([A-Za-z]*)\s*", text)
    unit = _SIZE_UNITS.get(found[2].upper()) if found else None
    if found is None or unit is None:
        raise ValueError(f"{text!r} is not a size: write a number and B, KiB, MiB or GiB")
    if (size := int(found[1]) * unit) > NUMBER_MAX:
        raise ValueError(f"{text!r} is too large: the maximum is 2^53-1 bytes")
    return size


def parse_id(text: str) -> int:
    """Return a node id."""
    digits = text.strip()
    if not re.fullmatch("[0-9]{1,16}", digits) or not 1 <= int(digits) <= NUMBER_MAX:
        raise ValueError(f"{text!r} is not a node id: ids are whole numbers from 1 to 2^53-1")
    return int(digits)


def parse_address(text: str) -> str:
    """Return ``host:port`` in one spelling; an IPv6 host is in brackets, ``[fd00::5]:7001``."""
    host, _, port = text.strip().rpartition(":")
    if not host:
        raise ValueError(f"{text!r} is not an address: write HOST:PORT")
    if ":" in host and not (host.startswith("[") and host.endswith("]")):
        raise ValueError(f"{text!r}: an IPv6 host needs brackets, as in [fd00::5]:7001")
    if not _is_host(host):
        raise ValueError(f"{text!r}: {host!r} is neither a host name nor an IP address")
    if not re.fullmatch("[0-9]{1,5}", port) or not 1 <= int(port) <= 65535:
        raise ValueError(f"{text!r}: the port must be a number from 1 to 65535")
    return f"{host}:{int(port)}"


def _is_host(host: str) -> bool:
    """Return whether a resolver can do anything with it; one it cannot encode raises odd errors."""
    if host.startswith("["):
        import ipaddress

        try:
            return bool(ipaddress.IPv6Address(host[1:-1]))
        except ValueError:
            return False
    if re.fullmatch("[0-9.]+", host):
        parts = host.split(".")
        return len(parts) == 4 and all(0 < len(part) < 4 and int(part) < 256 for part in parts)
    labels = host.removesuffix(".").split(".")
    return len(host) < 254 and all(re.fullmatch("[0-9A-Za-z_-]{1,63}", label) for label in labels)


def split_address(address: str) -> tuple[str, int]:
    """Return the host without brackets and the port of an address from ``parse_address``."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)
