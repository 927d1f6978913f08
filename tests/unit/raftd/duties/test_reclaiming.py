"""Requests to reclaim space while a rewrite is paused."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from raftd.duties.compaction import Compaction
from raftwire import AdminError


def compaction(results, *, stops=False):
    node = Mock(failed=stops, config=Mock(compact_entries=1), loop=Mock(time=float))
    node.until = AsyncMock(return_value=stops)
    store = Mock(first_index=int, reclaim=lambda thorough: results.pop(0))

    async def run(work):
        await asyncio.sleep(0)
        return work()

    return Compaction(node, Mock(store=store, applier=Mock(index=0)), int, Mock(run=run), Mock())


def test_requests_during_a_rewrite_share_one_more():
    results = [False, False, True, False, True, "unused"]
    subject = compaction(results)

    async def main():
        for _ in range(3):
            subject.reclaim(thorough=True)
        await subject.reclaim_all()

    asyncio.run(main())
    assert results == ["unused"]


def test_a_rewrite_that_a_stop_has_ended_is_no_success():
    with pytest.raises(AdminError, match="SHUTTING_DOWN"):
        asyncio.run(compaction([False], stops=True).reclaim_all())
