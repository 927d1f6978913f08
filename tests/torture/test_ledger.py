"""The check of transactions and earlier revisions finds what was planted."""

import pytest

from tests.harness.checkers import Violation
from tests.torture.ledger import ACCOUNTS, Books

A, B = ACCOUNTS[:2]
FIRST = dict.fromkeys(ACCOUNTS, (2, b"0 first"))
TRANSFER = {A: (5, b"7 x"), B: (5, b"-7 x")}


def books(*states):
    return Books([(2, FIRST), (6, FIRST | TRANSFER), *states], [TRANSFER], {b"refused"})


def test_a_correct_history_passes():
    books((4, FIRST), (5, FIRST | TRANSFER)).check()


@pytest.mark.parametrize(
    ("state", "words"),
    [
        ((5, FIRST | {A: TRANSFER[A]}), "part of a transfer"),
        ((4, {A: FIRST[A]}), "part of a transfer"),
        ((5, FIRST), "is that of 2"),
        ((4, FIRST | TRANSFER), "is that of 5"),
        ((5, FIRST | {A: (5, b"8 y"), B: (5, b"-8 y")}), "and b'7 x' at 5"),
        ((9, FIRST | {A: (9, b"1 refused"), B: (9, b"-1 refused")}), "not applied"),
    ],
)
def test_a_wrong_state_is_found(state, words):
    with pytest.raises(Violation, match=words):
        books(state).check()
