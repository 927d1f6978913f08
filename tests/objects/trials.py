"""Turns the trials of a generator into the cases of a test."""

import re

import pytest


def each_trial(module, *patterns):
    """Parametrize a test with all trials, or with those whose name matches a pattern."""
    found = [
        pytest.param(*rest, id=name)
        for name, *rest in module.trials()
        if re.search("|".join(patterns), name)
    ]
    assert found, f"no trial of {module.__name__} matches {patterns}"
    return pytest.mark.parametrize(("trial", "arguments"), found)
