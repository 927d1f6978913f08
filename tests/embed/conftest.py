from contextlib import ExitStack

import pytest

import raftd.testing


@pytest.fixture
def start():
    """Start clusters; without fsync, which no test here is about."""
    with ExitStack() as stack:

        def started(machine="log", size=1, **options):
            options = {"fsync": "unsafe-never", **options}
            if size == 1:
                options = {"heartbeat": 0.01, "election_timeout": 0.05, **options}
            return stack.enter_context(raftd.testing.Cluster(machine, size, **options))

        yield started
