"""Calls do not see the memo of a read, unless it holds a lock or the like."""

import pytest

from tests.objects.changes import memos

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(10)
@pytest.mark.parametrize("case", memos.CASES, ids=str)
def test_members_agree_after_a_call_invalidates_a_memo(case):
    memos.compare(*case)


@pytest.mark.sample(9)
@pytest.mark.parametrize("case", memos.CACHED_CASES, ids=str)
def test_members_agree_after_a_call_removes_a_cached_property(case):
    memos.compare_cached(*case)


@pytest.mark.sample(11)
@pytest.mark.parametrize("case", memos.KEPT_CASES, ids=str)
def test_a_snapshot_resets_only_invalidated_caches(case):
    memos.compare_kept(*case)


def test_an_earlier_removal_spares_a_cache_of_init():
    memos.compare_prefilled()


@pytest.mark.parametrize("function", memos.FUNCTIONS)
def test_a_cached_function_acts_within_the_call_or_is_named(function):
    memos.compare_function(function)


@pytest.mark.parametrize("case", memos.LISTENER_CASES, ids=str)
def test_a_listener_is_called_or_its_container_is_named(case):
    memos.compare_listeners(*case)
