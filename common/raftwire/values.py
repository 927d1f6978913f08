"""How durations, sizes, node ids and addresses are written, in settings and on command lines.

Each function returns the value, or raises ValueError with a sentence that says what is accepted.
"""

from __future__ import annotations

import re
from typing import Final

from raftwire.limits import NUMBER_MAX

_NUMBER: Final = r"(?:[0-9]{1,30}(?:_[0-9]{3}){0,9}(?:\.[0-9]{0,30})?|\.[0-9]{1,30})"

_DURATION_UNITS: Final = {
    name: seconds
    for seconds, names in (
        (1e-6, "us \N{MICRO SIGN}s \N{GREEK SMALL LETTER MU}s usec"),
        (1e-3, "ms msec"),
        (1.0, "s sec secs second seconds"),
        (60.0, "m min mins minute minutes"),
        (3600.0, "h hr hour hours"),
        (86400.0, "d day days"),
    )
    for name in names.split()
}
_SIZE_UNITS: Final = {"": 1, "B": 1} | {
    letter + suffix: base**power
    for power, letter in enumerate("KMGT", 1)
    for suffix, base in (("", 1000), ("B", 1000), ("I", 1024), ("IB", 1024))
}
_SECONDS_MAX: Final = 1e9


def parse_duration(text: str) -> float:
    """Return the seconds in a text such as ``100ms``, ``1.5s``, ``1h30m``; no unit: seconds."""
    _refuse_comma(text)
    bare = text.strip()
    # 1e3 is a number to Python, and programs print large and small times like that.
    if found := re.fullmatch(rf"\+?({_NUMBER}(?:[eE][+-]?[0-9]{{1,2}})?)\s*([^\W\d_]*)", bare):
        parts = [(found[1], found[2] or "s")]
    elif re.fullmatch(rf"(?:{_NUMBER}\s*[^\W\d_]+\s*){{2,6}}", bare):
        parts = re.findall(rf"({_NUMBER})\s*([^\W\d_]+)", bare)
    else:
        parts = []
    if any(unit == "M" for _, unit in parts):
        raise ValueError(f"{text!r} is ambiguous: write m for minutes; there is no unit for months")
    units = [_DURATION_UNITS.get(unit.lower(), 0.0) for _, unit in parts]
    if not parts or not all(units):
        raise ValueError(f"{text!r} is not a duration: write a number and us, ms, s, m, h or d")
    if units != sorted(set(units), reverse=True):
        raise ValueError(f"{text!r}: write each unit once, the largest first, as in 1h30m")
    seconds = sum(float(number) * unit for (number, _), unit in zip(parts, units, strict=True))
    if seconds >= _SECONDS_MAX:
        raise ValueError(f"{text!r} is too long: it must be below {_SECONDS_MAX:.0f} seconds")
    return seconds


def parse_size(text: str) -> int:
    """Return the bytes in a text such as ``64MiB``, ``1.5 GiB``, ``10Gi`` or ``4096``.

    As in Kubernetes, units with ``i`` are powers of 1024 and the others powers of 1000.
    """
    _refuse_comma(text)
    found = re.fullmatch(rf"\s*({_NUMBER})\s*([A-Za-z]*)\s*", text)
    unit = _SIZE_UNITS.get(found[2].upper()) if found else None
    if found is None or unit is None:
        raise ValueError(f"{text!r} is not a size: write a number and B, KiB, MiB, GiB or TiB")
    whole, _, fraction = found[1].partition(".")
    if unit == 1 and fraction.strip("0"):
        raise ValueError(f"{text!r} is not a whole number of bytes: add a unit such as MiB")
    # In integers, because a float does not hold every size exactly.
    size: int = int(whole + fraction) * unit // 10 ** len(fraction)
    if size > NUMBER_MAX:
        raise ValueError(f"{text!r} is too large: the maximum is 2^53-1 bytes")
    return size


def _refuse_comma(text: str) -> None:
    if re.search("[0-9],[0-9]", text):
        raise ValueError(
            f"{text!r} has a comma: write fractions with a point, and thousands without a separator"
        )


def parse_id(text: str) -> int:
    """Return a node id."""
    digits = text.strip()
    if not re.fullmatch("[0-9]{1,16}", digits) or not 1 <= int(digits) <= NUMBER_MAX:
        raise ValueError(f"{text!r} is not a node id: ids are whole numbers from 1 to 2^53-1")
    return int(digits)


def parse_address(text: str) -> str:
    """Return ``host:port`` in one spelling; an IPv6 host is in brackets, ``[fd00::5]:7001``."""
    scheme, is_url, rest = text.strip().partition("://")
    if is_url:
        raise ValueError(
            f"{text!r} is a URL: write HOST:PORT without {scheme}://, as in {rest.rstrip('/')}"
        )
    host, colon, port = text.strip().rpartition(":")
    if colon and not host:
        raise ValueError(f"{text!r} has no host: write HOST:PORT, as in 127.0.0.1:{port}")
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
    """Return whether a host is well-formed; resolvers raise obscure errors for others."""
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


def join_address(host: str, port: int | str) -> str:
    """Return ``host:port``, with an IPv6 host in brackets; the reverse of ``split_address``."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def without_needless_zone(host: str) -> str:
    """Drop the zone of an address that is not link-local: sockets ignore it, and glibc may fail."""
    ip, _, zone = host.partition("%")
    if not zone:
        return host
    import ipaddress

    try:
        return host if ipaddress.IPv6Address(ip).is_link_local else ip
    except ValueError:
        return host
