"""The preview of a membership change names the arguments that a new node would block."""

import pytest

from tests.objects.changes import newcomers

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(3)
@pytest.mark.parametrize("parameters", newcomers.PARAMETERS)
def test_the_preview_names_a_blocked_call(parameters):
    for other in newcomers.PARAMETERS:
        newcomers.preview(parameters, other)


def test_a_call_that_a_member_blocks_already_is_not_named():
    newcomers.preview("a, b=1", "a", "a")
