"""Sets how this process uses memory: fewer garbage collections, freed pages are kept for a while.

Messages and entries are freed by their reference counts, so the collector finds little. A value of
a megabyte passes through some twenty buffers. By default the C library asks the kernel for each of
that size and returns it, and the kernel clears every page again: with 1 MB values that took a tenth
of a node's CPU.
"""

import asyncio
import contextlib
import ctypes
import gc
from asyncio import sslproto
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final

from raftwire.limits import KIB, MIB

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_TRIM_BYTES: Final = 16 * MIB
"""Free memory at the end of the heap that is kept."""
_MMAP_BYTES: Final = 4 * MIB
"""Larger blocks are mapped one by one, as usual."""
_RELEASE_SECONDS: Final = 10.0
_TLS_BUFFER_BYTES: Final = 32 * KIB
_CGROUPS: Final = Path("/sys/fs/cgroup")


def set_up() -> None:
    """Configure the garbage collector and the allocator; call it before threads are started."""
    gc.set_threshold(20_000, 20, 20)
    gc.enable()
    _call_glibc("mallopt", _M_MMAP_THRESHOLD, _MMAP_BYTES)
    _call_glibc("mallopt", _M_TRIM_THRESHOLD, _TRIM_BYTES)
    # Otherwise each of RocksDB's threads keeps free memory of its own.
    _call_glibc("mallopt", _M_ARENA_MAX, 1)
    # Otherwise asyncio's own loop fills 256 KiB for each TLS connection, however idle.
    sslproto.SSLProtocol.max_size = _TLS_BUFFER_BYTES


def cgroups() -> Iterator[tuple[Path, str]]:
    """Yield this process's control groups for memory, each with the name of its limit's file."""
    with contextlib.suppress(OSError):
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers:
                yield _CGROUPS / path.lstrip("/"), "memory.max"
            elif "memory" in controllers.split(","):
                yield _CGROUPS / "memory" / path.lstrip("/"), "memory.limit_in_bytes"


def limit() -> int | None:
    """Return the bytes beyond which the kernel kills this process; None if that is not known."""
    found = []
    for directory, name in cgroups():
        # Each group above limits it too, and a container may see only one of those.
        for each in (directory, *directory.parents):
            with contextlib.suppress(OSError, ValueError):
                found.append(int((each / name).read_text()))
    return min(found, default=None)


def settle() -> None:
    """Collect the garbage of the start, and exempt the rest from later collections."""
    gc.collect()
    gc.freeze()


def release_regularly(loop: asyncio.AbstractEventLoop) -> None:
    """Return free pages to the kernel, now and every few seconds.

    By itself the allocator returns only those at the end of the heap. A burst of large values
    would leave the process twice as large for the rest of its life.
    """
    _call_glibc("malloc_trim", 0)
    loop.call_later(_RELEASE_SECONDS, release_regularly, loop)


def _call_glibc(name: str, *arguments: int) -> None:
    """Call a function of glibc; do nothing with a C library that lacks it."""
    with contextlib.suppress(OSError, AttributeError):
        getattr(_c_library(), name)(*arguments)


@cache  # Each one has a class of its own, which only the garbage collector frees.
def _c_library() -> ctypes.CDLL:
    return ctypes.CDLL(None)
