"""An answer that is incomplete must not be taken for the whole, by raftctl or by the clients."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from raftd.state_machine.kv.ranges import PAGE_BYTES_MAX
from raftd.state_machine.sessions import RESULT_BYTES_MAX
from raftwire import AdminError, Client, Code, Outcome, admin, kv
from raftwire.proto.admin_pb2 import LogReadReply
from raftwire.streams import LogPages
from tests.harness.ctl import on
from tests.harness.processes import Cluster

LARGE = "x" * RESULT_BYTES_MAX


@pytest.fixture(scope="module")
def single() -> Iterator[Cluster]:
    with Cluster(1) as made:
        made.start()
        yield made


@pytest.fixture
def client(single: Cluster) -> Iterator[Client]:
    with single.client(timeout=30) as made:
        yield made


def test_get_at_a_revision_searches_the_whole_history(single: Cluster, client: Client) -> None:
    revision = client.kv.put("old", "first").revision
    client.kv.put("old", "second")
    for _ in range(12):  # More than the node reads for one answer.
        client.kv.put("other", LARGE * 2)
    ran = on(single[1], "kv", "get", "old", "--rev", str(revision), "--timeout", "30s")
    assert (ran.code, ran.out) == (0, "first")


def test_a_repeated_swap_with_a_forgotten_result_is_not_reported_as_failed(client: Client) -> None:
    assert client.kv.cas("swap", LARGE, expect_absent=True, idempotency_key="swap").succeeded
    with pytest.raises(AdminError, match="was not kept") as caught:
        client.kv.cas("swap", LARGE, expect_absent=True, idempotency_key="swap")
    error = caught.value
    assert (error.code, error.outcome, error.retryable) == (Code.TOO_LARGE, Outcome.UNKNOWN, False)


def test_a_repeated_fenced_write_with_a_forgotten_result_keeps_its_lock(client: Client) -> None:
    client.kv.put("fenced", LARGE)
    with client.lock("fence", ttl=600) as lock:
        client.kv.put("fenced", "new", prev=True, fence=lock, idempotency_key="fenced")
        with pytest.raises(AdminError, match="was not kept"):
            client.kv.put("fenced", "new", prev=True, fence=lock, idempotency_key="fenced")


def test_raftctl_reports_a_forgotten_result_as_unknown(single: Cluster) -> None:
    line = ["kv", "cas", "seat", LARGE, "--absent", "--idempotency-key", "seat", "--timeout", "30s"]
    assert [on(single[1], *line).code for _ in range(2)] == [0, 6]


def test_the_revision_of_a_watch_covers_only_delivered_changes(client: Client) -> None:
    first = client.kv.put("watched/a", "").revision
    client.kv.txn(success=[kv.put("watched/b", ""), kv.put("watched/c", "")])
    client.kv.put("watched/d", "")
    client.kv.put("unwatched", "")
    watch = client.kv.watch("watched/", prefix=True, start_revision=first)
    seen = [(next(watch).kv.key[-1:], watch.revision - first) for _ in range(4)]
    watch.close()
    assert seen == [(b"a", 0), (b"b", 0), (b"c", 1), (b"d", 3)]


def test_a_log_reader_resumes_at_its_position_before_it_has_had_an_entry() -> None:
    """With ``last``, the next node would skip all but the last entries that it has by then."""
    pages = LogPages(admin.log_read(last=10, follow=True))
    pages.take(LogReadReply(next=5))
    request = pages.call.request.log_read
    assert (request.from_index, request.last) == (5, 0)


def test_a_lock_with_large_values_has_one_holder(client: Client) -> None:
    """Two such claims do not fit into one page of the queue."""
    value = "x" * (PAGE_BYTES_MAX // 2 + 1)
    second = client.lock("large", value, ttl=600)
    with client.lock("large", value, ttl=600):
        assert not second.acquire(blocking=False)
    assert second.acquire(blocking=False)
    second.release()


def test_a_reused_idempotency_key_gets_no_hint_about_state_machines(single: Cluster) -> None:
    line = ["propose", "--idempotency-key", "reused", "--timeout", "30s"]
    assert on(single[1], *line, "one").code == 0
    ran = on(single[1], *line, "two")
    assert (ran.code, "use a new key" in ran.err, "raftctl kv" in ran.err) == (1, True, False)
