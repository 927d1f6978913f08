"""The check of "tolerates N failures" finds a health that takes connected for working."""

from functools import partial

import pytest

from raftd.consensus import tolerance as judgement
from tests.simulation.engine import run, tolerance
from tests.simulation.engine.swarm import draw


@pytest.mark.long
@pytest.mark.parametrize("handicap", tolerance.HANDICAPS[:2], ids=lambda one: one.__name__)
def test_counting_every_connected_voter_is_found_out(handicap, monkeypatch):
    problems = judgement.own_problems
    monkeypatch.setattr(
        judgement,
        "own_problems",
        lambda facts: {k: one for k, one in problems(facts).items() if k in facts.missing},
    )
    monkeypatch.setattr(judgement, "broken_links", lambda facts, among: [])
    monkeypatch.setattr(tolerance, "HANDICAPS", [handicap])
    monkeypatch.setattr(run, "check_tolerance", partial(tolerance.check_tolerance, share=1))
    seeds = (seed for seed in range(2000) if draw(seed).mode == "engine")
    # Promotions rest on the same judgement, so other checks may fail at earlier seeds.
    assert any("no write succeeds" in str(run.Run(seed).run().violation) for seed in seeds)
