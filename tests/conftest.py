"""Options and fixtures of all tests."""

from __future__ import annotations

import gc
import random
import shutil
import signal
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from raftwire.errors import encodable
from tests.harness.needs import skip_if_unmet

DEFAULT_SEED = 20_240_229
_OBJECTS_BETWEEN_COLLECTIONS = 20_000

# On a busy machine, and under coverage, the time that an example takes says nothing.
settings.register_profile("untimed", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


def pytest_addoption(parser: pytest.Parser) -> None:
    options = parser.getgroup("raft")
    options.addoption(
        "--rewrite",
        action="store_true",
        default=False,
        help="write the output of the datadriven tests into their files; check the diff afterwards",
    )
    options.addoption(
        "--seed",
        type=int,
        default=DEFAULT_SEED,
        help="seed of the random tests (default: %(default)s)",
    )


def pytest_configure() -> None:
    """Set up the process of the tests."""
    # Collecting the tests makes millions of objects, and almost no garbage.
    gc.set_threshold(_OBJECTS_BETWEEN_COLLECTIONS)
    # A shell without job control ignores SIGINT for commands with `&`, and the programs under test
    # would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # The same holds for `nohup` and SIGHUP. A handler is not inherited.
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)
    # Blocked signals are inherited too, and a profiler such as perf leaves one blocked.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_logreport(report) -> None:
    """Escape lone surrogates in captured logs; a worker of xdist would crash sending them."""
    report.sections = [(name, encodable(text)) for name, text in report.sections]


_LONG = (
    "torture",
    "simulation",
    "daemon",
    "embed",
    "releases",
    "etcd",
    "unit/raftwire",  # These wait for timeouts, which costs nothing beside other tests.
    "cli",
    "legacy",
    "mutation",
    "search",
)
"""Folders with the longest tests, which run first."""


def _sample_cases(items: list[pytest.Item], seed: int) -> None:
    """Mark the cases of a test as long, except for as many as its mark ``sample`` says."""
    tests: dict[str, list[pytest.Item]] = {}
    for item in items:
        if item.get_closest_marker("sample") and not item.get_closest_marker("long"):
            tests.setdefault(item.nodeid.partition("[")[0], []).append(item)
    for name, cases in tests.items():
        (count,) = cases[0].get_closest_marker("sample").args
        random.Random(f"{seed} {name}").shuffle(cases)
        for item in cases[count:]:
            item.add_marker("long")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Run the longest tests first, so that no worker is idle at the end."""
    _sample_cases(items, config.getoption("--seed"))

    def rank(item: pytest.Item) -> int:
        path = item.nodeid.partition("/")[2]
        folders = (at for at, folder in enumerate(_LONG) if path.startswith(f"{folder}/"))
        return next(folders, len(_LONG))

    items.sort(key=rank)


def pytest_collection_finish() -> None:
    """Hide the modules and tests from the garbage collector.

    It would pause for a second each time it walks them, and so would nodes inside this process.
    """
    gc.freeze()


def pytest_sessionfinish() -> None:
    """Collect the garbage once, for its warnings; pytest and Python would repeat it for 9 s."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session")
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Return whether to rewrite the expected output of datadriven tests."""
    return bool(request.config.getoption("--rewrite"))


@pytest.fixture(scope="session")
def seed(request: pytest.FixtureRequest) -> int:
    """Return the seed of this run."""
    value = request.config.getoption("--seed")
    assert isinstance(value, int)
    return value


@pytest.fixture
def rng(seed: int, request: pytest.FixtureRequest) -> random.Random:
    """Return a generator for this test, which does not depend on the order of the tests."""
    return random.Random(f"{seed} {request.node.nodeid}")


@pytest.fixture
def ipv6() -> None:
    """Skip the test on a host without IPv6."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this host has no IPv6")


@pytest.fixture
def short_dir() -> Iterator[Path]:
    """Create a directory with a path short enough for Unix sockets; remove it afterwards."""
    path = Path(tempfile.mkdtemp(dir="/tmp"))
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


def pytest_runtest_setup(item: pytest.Item) -> None:
    skip_if_unmet(item)


def pytest_report_header(config: pytest.Config) -> str:
    return f"seed: {config.getoption('--seed')}"


_REASON_LINES = 12
"""Lines of each failure in the summary."""


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Repeat the reason of each failure after the long logs of real nodes."""
    failed = [
        (report, crash)
        for outcome in ("error", "failed")
        for report in terminalreporter.getreports(outcome)
        if (crash := getattr(report.longrepr, "reprcrash", None)) is not None
    ]
    if failed:
        terminalreporter.section("why")
    for report, crash in failed:
        terminalreporter.line(f"{report.nodeid} ({crash.path}:{crash.lineno})", bold=True)
        for line in crash.message.splitlines()[:_REASON_LINES]:
            terminalreporter.line(f"  {line[:1000]}")
