"""One of two voters differs and loses entries; the generator keeps such members a minority."""

import pytest

from tests.simulation.test_combined import cluster, lose_sector

__all__ = ["cluster"]


@pytest.mark.sample(1)
@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.parametrize(("wrong", "sound"), [(1, 2), (2, 1)])
def test_the_other_voter_keeps_its_state(cluster, wrong, sound, compacts):
    run = cluster(2)
    nodes = run.world.nodes
    nodes[wrong].note_end()
    nodes[wrong].mistakes = 1
    assert run.serves(1000.0)
    assert run.wait(5000.0, nodes[sound].witnesses.differing)
    run.wait(2000.0)
    applied = nodes[sound].applier.index
    lose_sector(run, wrong)
    if compacts:
        run.world.operate(sound, "compact", 0)
    run.kill(sound)  # As leader it would stop the other, whose lost entries it has counted.
    run.mend_all()
    # A snapshot would hide the dispute; applying the log again settles it.
    assert run.serves(10_000.0) != compacts
    assert run.wait(15_000.0, lambda: not nodes[sound].health().reasons) != compacts
    assert nodes[sound].applier.index >= applied
    assert not nodes[sound].wrong_since()
    assert not nodes[sound].witnesses.outvoted()
