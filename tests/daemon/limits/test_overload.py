"""Refusals of an overloaded daemon, which name the limit, the value and when to retry."""

from __future__ import annotations

import signal

import pytest

from raftwire import AdminError, Code
from raftwire.errors import Outcome
from tests.daemon.membership.reshaping import lead
from tests.harness.processes import Cluster, wait_for


def test_refusals_name_the_limit_the_value_and_the_cap() -> None:
    """One of two voters does not run, so all proposals wait for a leader."""
    with Cluster(
        2, "--max-pending", "3", "--max-entry-bytes", "100B", "--max-clients", "2"
    ) as cluster:
        cluster[1].start()
        wait_for("the socket", lambda: cluster[1].status() is not None)
        with cluster[1].client(timeout=20) as client:
            client.retries = False
            answers = list(client.propose_many([b"x"] * 8, inflight=8, timeout=15))
            errors = [answer.error for answer in answers if answer.error is not None]
            assert len(errors) == 8
            held = [error for error in errors if error.code == Code.NO_QUORUM]
            refused = [error for error in errors if error.code == Code.OVERLOADED]
            assert len(held) == 3
            assert len(refused) == 5
            for error in refused:
                assert error.details == {"limit": "max_pending", "value": "3", "cap": "3"}
                assert "the limit is 3 (max_pending)" in error.message
                assert error.retry_after_ms > 0
                assert error.outcome is Outcome.NOT_APPLIED
            (large,) = (answer.error for answer in client.propose_many([b"x" * 101]))
            assert isinstance(large, AdminError)
            assert large.code == Code.TOO_LARGE
            assert large.details == {"limit": "max_entry_bytes", "value": "101", "cap": "100"}
            # A status is served without a leader and with all limits reached.
            assert client.status().health.state == "unhealthy"


def test_the_limit_of_uncommitted_bytes_ends_when_they_are_committed() -> None:
    """Both followers are stopped for less than an election timeout."""
    sizes = ("--max-size-per-msg", "16KiB", "--max-uncommitted-size", "16KiB")
    with Cluster(3, *sizes, "--election-timeout", "10s") as cluster:
        cluster.start()
        lead(cluster, 1)
        with cluster[1].client(timeout=20) as client:
            client.propose(b"before")
            followers = [cluster[2], cluster[3]]
            for follower in followers:
                follower.signal(signal.SIGSTOP)
            try:
                for _ in range(16):
                    client.propose(bytes(1000), wait="none")
                wait_for("16 entries", lambda: client.status().limits.uncommitted_bytes >= 16_000)
                with pytest.raises(AdminError) as refused:
                    client.propose(bytes(1000), timeout=2)
            finally:
                for follower in followers:
                    follower.signal(signal.SIGCONT)
            assert refused.value.code == Code.OVERLOADED
            assert "max_uncommitted_size (16384)" in refused.value.message
            assert refused.value.outcome is Outcome.NOT_APPLIED
            wait_for(
                "the entries to be committed", lambda: not client.status().limits.uncommitted_bytes
            )
            client.propose(bytes(1000))
            entries = cluster.applied(1, "normal")
            assert [len(entry.data) for entry in entries] == [len(b"before"), *[1000] * 17]
