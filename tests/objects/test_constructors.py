"""Constructors that the program has written, while a default changes."""

import pytest

from tests.objects.changes import constructors

pytestmark = pytest.mark.usefixtures("declared")

TRIALS = [pytest.param(run, arguments, id=name) for name, run, arguments in constructors.trials()]


@pytest.mark.sample(4)
@pytest.mark.parametrize(("run", "arguments"), TRIALS)
def test_members_make_the_same_values(run, arguments):
    run(*arguments)
