"""Compares a count of bytecodes with the one that was recorded."""


def check_count(counted, expected, where):
    """Fail if the work has grown by a tenth, so that one more check does not."""
    assert counted <= expected * 1.1, where
    assert counted > expected / 2, f"record the lower count, or mend the tracer:\n{where}"
