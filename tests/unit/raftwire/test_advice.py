"""Advice has one step on a line."""

from raftd.duties.conditions import _TEXT_MAX
from raftwire.errors import SORT_OUT, Code, in_lines, lines_of


def test_shared_steps_come_once_after_those_of_each_member():
    joined = in_lines(in_lines("for 2", "shared"), "", in_lines("for 3", "shared"))
    assert lines_of(joined) == ["for 2", "for 3", "shared"]
    assert " ".join(joined.split()) == "for 2; for 3; shared"
    assert lines_of(in_lines("")) == []


def test_hints_about_histories_have_all_steps_and_fit_into_a_report():
    for code in (Code.CORRUPT, Code.DATA_LOST, Code.CLUSTER_MISMATCH):
        assert SORT_OUT in code.facts.hint
        assert len(code.facts.hint) <= _TEXT_MAX
