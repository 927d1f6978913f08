"""Fields of a dataclass that are properties or other descriptors."""

import pytest

from tests.objects.changes import descriptors

pytestmark = pytest.mark.usefixtures("declared")

TRIALS = [pytest.param(run, arguments, id=name) for name, run, arguments in descriptors.trials()]


@pytest.mark.parametrize(("run", "arguments"), TRIALS)
@pytest.mark.sample(4)
def test_values_keep_their_meaning_or_the_change_is_refused(run, arguments):
    run(*arguments)
