"""The pytest fixture ``raftd_cluster``; pytest finds it when raftd is installed."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest


@pytest.fixture
def raftd_cluster() -> Iterator[Callable[..., Any]]:
    """A function that starts a `raftd.testing.Cluster`, which is closed after the test."""
    # Not at import: pytest loads this module for every project in the environment.
    from raftd.testing.cluster import Cluster

    with ExitStack() as started:
        yield lambda *args, **options: started.enter_context(Cluster(*args, **options))
