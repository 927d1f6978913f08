"""Compares a count of bytecodes with the one that was recorded."""

import sys

import pytest

ON_COUNTED_PYTHON = pytest.mark.skipif(
    sys.version_info[:2] != (3, 11), reason="the counts are those of Python 3.11's bytecodes"
)


def check_count(counted, expected, where):
    """Fail if the work has grown by a tenth, so that one more check does not."""
    assert counted <= expected * 1.1, where
    assert counted > expected / 2, f"record the lower count, or mend the tracer:\n{where}"
