"""The removal of a leader with a named successor: writes do not wait for an election."""

from __future__ import annotations

import time
from collections.abc import Callable

from tests.daemon.membership.reshaping import change, history, join, lead, role, same_configuration
from tests.harness.processes import Writers, check_written, running_cluster, wait_for

TIMEOUT = 10.0
"""Election timeout in seconds, far longer than any pause of a busy machine."""


def test_the_leader_leaves_under_load() -> None:
    with running_cluster(3, "--election-timeout", f"{TIMEOUT:g}s") as cluster:
        join(cluster, 4, 5)
        lead(cluster, 2)
        gaps: dict[str, float] = {}
        with (
            Writers(cluster, per_node=2, ids=(1, 3)) as writers,
            cluster.client(1, 3, timeout=30.0) as client,
        ):
            writers.wait_for_progress(50)

            def measured(name: str, action: Callable[[], object]) -> None:
                start = time.monotonic()
                action()
                writers.wait_for_progress(30)
                gaps[name] = writers.written.longest_gap(start, time.monotonic())

            new = {"voters": [1, 3, 4], "successor": 3}
            measured("begin", lambda: change(client, "begin", **new))
            measured("finalize", lambda: change(client, "finalize"))
            assert cluster.settle([1, 3, 4]) == 3
            # The same as one change: the successor is named before it is a voter.
            new = {"voters": [1, 4, 5], "successor": 4}
            measured("change", lambda: change(client, "change", **new))
            assert cluster.settle([1, 4, 5]) == 4
            written = writers.finish()
        same_configuration(cluster, (1, 4, 5), voters=[1, 4, 5])
        wait_for(
            "the removal of 2 and 3", lambda: role(cluster, 2) == role(cluster, 3) == "removed"
        )
        check_written(written, history(cluster, 1))
    assert max(gaps.values()) < TIMEOUT / 2, gaps
