"""Fixtures of all simulated scenarios."""

import random

import pytest


@pytest.fixture(autouse=True)
def _repeatable_pauses(monkeypatch):
    """The pauses between campaigns for a rollback decide which node wins."""
    monkeypatch.setattr("raftd.membership.rollback.random", random.Random(0))
