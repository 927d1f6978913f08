"""Endpoints: the path of an admin socket, the URL of a client port, or a node in this process."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple, Self

from raftwire.errors import LocalError

if TYPE_CHECKING:
    import socket

SocketPath = str | os.PathLike[str]


class InProcess(str):
    """An endpoint in this process, accepted wherever the path of a socket is.

    Args:
        name: The endpoint's name in error messages.
        connect: Returns a socket whose other end a node serves, or raises OSError or AdminError. It
            is called from any thread and must not block.
    """

    connect: Callable[[], socket.socket]

    def __new__(cls, name: str, connect: Callable[[], socket.socket]) -> Self:
        """Make an endpoint that equals its name."""
        endpoint = super().__new__(cls, name)
        endpoint.connect = connect
        return endpoint


class Url(NamedTuple):
    """The address of a client port."""

    secure: bool
    host: str
    port: int


def is_url(endpoint: str) -> bool:
    """Return whether an endpoint is reached over TCP."""
    return "://" in endpoint and not endpoint.startswith("/") and type(endpoint) is not InProcess


@lru_cache(maxsize=256)  # It imports, which fails when a lock is released at the exit.
def parse_url(text: str) -> Url:
    """Read ``https://HOST:PORT`` or ``http://HOST:PORT``, or raise a LocalError that says why."""
    from raftwire.values import parse_address, split_address

    scheme, _, address = text.strip().partition("://")
    scheme, address = scheme.lower(), address.removesuffix("/")
    if scheme not in ("https", "http"):
        raise LocalError(f"{text!r}: an endpoint is https://HOST:PORT, http://HOST:PORT or a path")
    if "," in address:
        raise LocalError(f"{text!r} names several endpoints: give each as its own argument")
    if "@" in address:
        raise LocalError("an endpoint takes no user or password: clients show a certificate")
    if set(address) & set("/?#"):
        raise LocalError(f"{text!r}: an endpoint has no path; write {scheme}://HOST:PORT")
    if ":" not in address.rpartition("]")[2]:
        raise LocalError(f"{text!r} has no port: add that of the node's --client-listen")
    try:
        return Url(scheme == "https", *split_address(parse_address(address)))
    except ValueError as error:
        raise LocalError(f"{text!r} is not an endpoint: {error}") from None


def listed(endpoints: Sequence[SocketPath | Sequence[SocketPath]]) -> list[str]:
    """Return the endpoints among a client's arguments, after checking them."""
    found: list[str] = []
    for item in endpoints:
        paths = [item] if isinstance(item, str | os.PathLike) else item
        found.extend(os.fspath(path) for path in paths)
    if not found:
        raise LocalError("a client needs at least one socket path or URL")
    for endpoint in filter(is_url, found):
        parse_url(endpoint)
    return found
