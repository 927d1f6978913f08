"""Another value of an enum's member merges no stored keys."""

import pytest

from tests.objects.changes import merged_keys


@pytest.mark.sample(5)
@pytest.mark.usefixtures("declared")
@pytest.mark.parametrize("case", [case for _, _, case in merged_keys.trials()], ids=str)
def test_it_is_refused_until_the_other_key_is_gone(case):
    merged_keys.change(*case)
