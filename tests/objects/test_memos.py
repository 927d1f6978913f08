"""A memo that calls can see is named in a warning."""

import pytest

from tests.objects.changes import memos

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(12)
@pytest.mark.parametrize("case", memos.CASES, ids=str)
def test_members_agree_unless_one_has_warned(case):
    memos.compare(*case)
