"""Optional programs that some tests use; the tests are skipped if they are not installed.

``python -m tests.harness.needs [TESTS]`` prints the missing programs and how many tests they skip.
"""

from __future__ import annotations

import contextlib
import ctypes.util
import functools
import io
import shutil
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

PACKAGES: Final = {
    "chromium": "chromium",
    "etcd": "etcd-server",
    "etcdctl": "etcd-client",
    "fish": "fish",
    "libfuse3": "fuse3",
    "mandoc": "mandoc",
    "node": "nodejs",
    "openssl": "openssl",
    "promtool": "prometheus",
    "strace": "strace",
    "systemd-analyze": "systemd",
}
"""The Debian package of each program or shared library."""

_LIBRARIES: Final = {"libfuse3": "fuse3"}
"""The shared libraries among them, with the names that the linker knows."""


def needs(*programs: str, why_not: Callable[[], str] = lambda: "") -> pytest.MarkDecorator:
    """Skip a test if one of these programs is not installed, or `why_not` returns a reason.

    `why_not` says what keeps the host from using them, such as a lack of rights.
    """
    assert PACKAGES.keys() >= set(programs)
    return pytest.mark.needs(*programs, why_not=why_not)


@functools.cache
def _is_installed(name: str) -> bool:
    if name in _LIBRARIES:
        return ctypes.util.find_library(_LIBRARIES[name]) is not None
    return shutil.which(name) is not None


def missing(item: pytest.Item) -> list[str]:
    """Return the programs that a test needs and that are missing."""
    marks = item.iter_markers("needs")
    return [name for mark in marks for name in mark.args if not _is_installed(name)]


def skip_if_unmet(item: pytest.Item) -> None:
    """Skip a test if the host lacks what it needs."""
    for program in missing(item):
        pytest.skip(f"{program} is not installed (Debian: {PACKAGES[program]})")
    for mark in item.iter_markers("needs"):
        if reason := mark.kwargs["why_not"]():
            pytest.skip(reason)


class _Counts:
    def __init__(self) -> None:
        self.programs: Counter[str] = Counter()
        self.tests = 0

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Count the tests that would be skipped."""
        for item in session.items:
            lacking = missing(item)
            self.programs.update(lacking)
            self.tests += bool(lacking)


def main() -> None:
    """Collect the tests, which also compiles them; print which programs are missing, if any."""
    counts = _Counts()
    with contextlib.redirect_stdout(io.StringIO()):
        tests = sys.argv[1:] or [str(Path(__file__).parents[1])]
        pytest.main(["--collect-only", "-qq", *tests], [counts])
    if counts.tests:
        programs = ", ".join(f"{name} ({n})" for name, n in sorted(counts.programs.items()))
        packages = " ".join(sorted({PACKAGES[name] for name in counts.programs}))
        sys.stdout.write(
            f"== {counts.tests} tests are skipped: {programs} not installed. "
            f"On Debian: apt install {packages}\n"
        )


if __name__ == "__main__":
    main()
