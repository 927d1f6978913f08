"""Parsers and formatters for setting values: durations, sizes, addresses, ids and lists.

Flags, environment variables and the TOML file share one syntax. A parser takes a raw value from any
of them and returns the parsed value, or raises a ValueError that says what is expected.
"""

import ipaddress
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from raftd.config.text_file import read_text
from raftwire.values import parse_address, parse_duration, parse_id, parse_size

ALL_INTERFACES: Final = ("0.0.0.0", "::")  # noqa: S104

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def peers(raw: Any) -> dict[int, str]:
    """Read {id: address}: a TOML table, ``1=host:port,2=host:port``, or ``@file`` with that."""
    found: dict[int, str] = {}
    for name, where in raw.items() if isinstance(raw, dict) else _pairs(raw):
        if not isinstance(where, str):
            raise ValueError(f'peer {name}: the address is text, as in "127.0.0.1:7001"')
        peer_id, address = parse_id(name), parse_address(where)
        if found.get(peer_id, address) != address:
            raise ValueError(f"id {peer_id} is given twice, as {found[peer_id]} and as {address}")
        for other, known in found.items():
            if known == address and other != peer_id:
                raise ValueError(f"{address} is given to both {other} and {peer_id}")
        found[peer_id] = address
    return found


def _pairs(raw: Any) -> Iterator[tuple[str, str]]:
    for part in raw if isinstance(raw, (list, tuple)) else [raw]:
        value = text(part)
        if value.startswith("@"):
            try:
                value = re.sub("#.*", "", read_text(path(value[1:].strip())))
            except (OSError, ValueError) as error:
                raise ValueError(f"cannot read the peers from {value[1:]}: {error}") from None
        for pair in re.split(r"[,\s]+", re.sub(r"[ \t]*=[ \t]*", "=", value)):
            name, equals, address = pair.partition("=")
            if pair and not equals:
                raise ValueError(f"{pair!r} is not a peer: write id=host:port")
            if pair:
                yield name, address


def text(raw: Any) -> str:
    if not isinstance(raw, str):
        advice = "; put it in quotes" if isinstance(raw, (int, float)) else ""
        raise ValueError(f"{raw!r}: expected text{advice}")
    return raw


def node_id(raw: Any) -> int:
    if isinstance(raw, bool) or not isinstance(raw, (int, str)):
        raise ValueError(f"{raw!r} is not a node id")
    return parse_id(str(raw))


def address(raw: Any) -> str:
    return parse_address(text(raw))


def listen_address(raw: Any) -> str:
    """Read an address to listen on; ``:PORT`` is all interfaces."""
    value = text(raw).strip()
    return parse_address(re.sub("^(?=:[0-9]+$)", ALL_INTERFACES[0], value))


def is_ip_address(host: str) -> bool:
    """Return whether ``host`` is an IP address rather than a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def includes(host: str, other: str) -> bool:
    """Return whether listening on ``host`` includes ``other``; ``::`` includes IPv4 too."""
    any_ipv4, any_ipv6 = ALL_INTERFACES
    return host in (other, any_ipv6) or (host == any_ipv4 and ":" not in other)


def scheme_of(raw: Any) -> str:
    """Return a URL's scheme, ``http`` or ``https``; empty for any other value."""
    found = re.match(r"\s*(https?)://", text(raw), re.IGNORECASE)
    return found[1].lower() if found else ""


def http_address(raw: Any) -> str:
    """Read a listen address, which may be written as a URL. The caller checks the scheme."""
    if not scheme_of(raw):
        return listen_address(raw)
    address, _, page = text(raw).strip().partition("://")[2].partition("/")
    if page:
        raise ValueError(f"{raw!r} has a path: write {address}")
    return listen_address(address)


def url(raw: Any) -> str:
    """Read ``https://host:port`` or ``http://host:port``; without a scheme it is https."""
    scheme = scheme_of(raw)
    address = text(raw).strip().partition("://")[2] if scheme else text(raw)
    return f"{scheme or 'https'}://{parse_address(address.removesuffix('/'))}"


def _items(raw: Any) -> list[str]:
    """Read a list: a flag repeated, a text with commas, or a TOML array."""
    parts = raw if isinstance(raw, (list, tuple)) else [raw]
    if not all(isinstance(part, str) for part in parts):
        raise ValueError(f"{raw!r}: expected text, or a list of texts")
    return [each for each in re.split(r"[,\s]+", ",".join(parts)) if each]


def addresses(raw: Any) -> tuple[str, ...]:
    """Read a list of addresses, each once."""
    return tuple(dict.fromkeys(map(parse_address, _items(raw))))


def networks(raw: Any) -> tuple[Network, ...]:
    """Read a list of IP networks and single addresses, each once."""
    return tuple(dict.fromkeys(map(_network, _items(raw))))


def _network(item: str) -> Network:
    try:
        found = ipaddress.ip_interface(item)
    except ValueError:
        raise ValueError(
            f"{item!r} is not a network: write 10.0.0.0/24, fd00::/64, or one IP address"
        ) from None
    if int(found.ip) != int(found.network.network_address):
        # Guessing could admit far more hosts than were meant.
        raise ValueError(f"{item!r} is ambiguous: write {found.network}, or {found.ip} alone")
    if isinstance(found, ipaddress.IPv6Interface) and (mapped := found.ip.ipv4_mapped) is not None:
        # Clients of IPv4 are known by their own addresses.
        return ipaddress.IPv4Network((mapped, found.network.prefixlen - 96))
    return found.network


def networks_text(found: tuple[Network, ...]) -> str:
    return ",".join(map(str, found))


def tls_version(raw: Any) -> str:
    """Read ``1.2`` or ``1.3``, also as a TOML number and as etcd and OpenSSL spell them."""
    found = re.fullmatch(r"\s*(?:tls ?v?)?(1\.[23])\s*", str(raw), re.IGNORECASE)
    if found is None:
        raise ValueError(f"{raw!r} is neither 1.2 nor 1.3")
    return found[1]


def duration(raw: Any) -> float:
    """Read a duration above zero, in seconds."""
    seconds = duration_or_zero(raw)
    if seconds <= 0:
        raise ValueError(f"{raw!r}: the duration must be above zero")
    return seconds


def duration_or_zero(raw: Any) -> float:
    """Read a duration, in seconds; zero means never."""
    if isinstance(raw, (int, float)) and not isinstance(raw, bool):
        if raw:
            raise ValueError(f'{raw!r} has no unit: write "{raw}s" or "{raw}ms", with the quotes')
        return 0.0
    return parse_duration(text(raw))


def size(raw: Any) -> int:
    """Read a size, in bytes; a bare number is bytes."""
    if isinstance(raw, float) and raw.is_integer():
        raw = int(raw)
    if isinstance(raw, (int, float)) and not isinstance(raw, bool):
        raw = str(raw)
    return parse_size(text(raw))


def count(raw: Any) -> int:
    """Read a whole number, zero or more."""
    if isinstance(raw, float) and raw.is_integer():
        raw = int(raw)
    if isinstance(raw, bool) or not isinstance(raw, (int, str)):
        raise ValueError(f"{raw!r} is not a whole number")
    try:
        value = int(raw)
    except ValueError:
        raise ValueError(f"{raw!r} is not a whole number: write digits only") from None
    if value < 0:
        raise ValueError(f"{value} is below zero")
    return value


def switch(raw: Any) -> bool:
    if isinstance(raw, bool):
        return raw
    word = str(raw).strip().lower()
    if word in ("1", "true", "yes", "on"):
        return True
    if word in ("0", "false", "no", "off"):
        return False
    raise ValueError(f"{raw!r}: write true or false")


def mode(raw: Any) -> int:
    """Read the file mode of a socket."""
    if isinstance(raw, int):
        raise ValueError(f'{raw!r} may be meant as octal or not: write it in quotes, as in "0600"')
    try:
        value = int(text(raw), 8)
    except ValueError:
        raise ValueError(f"{raw!r} is not a file mode: write octal digits, as in 0600") from None
    if value & ~0o777 or value & 0o600 != 0o600:
        raise ValueError(f"{raw!r}: a socket's mode lets its owner read and write, as 0600 does")
    return value


def choice(*allowed: str, **synonyms: str) -> Callable[[Any], str]:
    """Return a case-insensitive parser for one of these words."""

    def parse(raw: Any) -> str:
        word = raw.strip().lower().replace("_", "-") if isinstance(raw, str) else ""
        word = synonyms.get(word, word)
        if word not in allowed:
            raise ValueError(f"{raw!r} is none of {', '.join(allowed)}")
        return word

    return parse


def path(raw: Any) -> Path:
    """Read a path; ``~`` is the home directory."""
    value = text(raw)
    if not value:
        raise ValueError("the path is empty")
    if "\0" in value:
        raise ValueError("the path has a zero byte")
    try:
        os.fsencode(value)
    except UnicodeEncodeError:
        raise ValueError(f"{value!a} needs a locale with UTF-8: set PYTHONUTF8=1") from None
    try:
        return Path(value).expanduser()
    except RuntimeError:
        raise ValueError(f"{value!r}: there is no such user, or it has no home directory") from None


def seconds_text(seconds: float) -> str:
    """Format a duration so that `parse_duration` reads it back exactly."""
    if seconds == 0:
        return "0s"
    for unit, factor in (("h", 3600), ("m", 60), ("s", 1)):
        if seconds >= factor and seconds % factor == 0:
            return f"{int(seconds // factor)}{unit}"
    if seconds >= 1:
        return f"{seconds:.12g}s"
    if seconds >= 1e-3:
        return f"{seconds * 1000:.12g}ms"
    return f"{seconds * 1e6:.12g}us"


def size_text(size_bytes: int) -> str:
    """Format a size so that `parse_size` reads it back exactly."""
    for unit, factor in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
        if size_bytes and size_bytes % factor == 0:
            return f"{size_bytes // factor}{unit}"
    return str(size_bytes)


def peers_table(members: dict[int, str]) -> dict[str, str]:
    """Return members as a TOML table."""
    return {str(member): where for member, where in members.items()}
