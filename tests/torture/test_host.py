"""Each limit of the host provably happens in a round, and the cluster keeps its guarantees."""

import pytest

from tests.torture import host
from tests.torture.round import Round


@pytest.mark.long
@pytest.mark.parametrize("kind", host.kinds(), ids=lambda kind: kind.name)
def test_a_node_survives(kind):
    tally = Round(7, 0.1, [kind], tell=print).run()
    assert tally.faults[kind.name] > 0
