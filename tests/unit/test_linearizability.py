"""The search for a linearization agrees with trying every order."""

from itertools import permutations
from types import SimpleNamespace

import pytest

from tests.harness.checkers import Violation
from tests.harness.linearizability import check_linearizable

VALUES = (b"", b"a", b"b")


def random_op(rng, number):
    kind, invoked = rng.choice(("get", "put", "cas")), rng.randint(1, 12)
    return SimpleNamespace(
        session=b"%d" % number,
        kind=kind,
        key=b"k",
        value=rng.choice(VALUES),
        expected=rng.choice(VALUES),
        client=number,
        invoked=invoked,
        returned=0 if rng.random() < 0.15 else invoked + rng.randint(0, 5),
        result=rng.choice(VALUES if kind == "get" else (b"yes", b"no")),
    )


def explains(order):
    value = b""
    for place, op in enumerate(order):
        if any(0 < later.returned < op.invoked for later in order[place:]):
            return False
        swaps = op.kind == "cas" and op.expected == value
        answer = {"get": value, "put": op.result, "cas": b"yes" if swaps else b"no"}[op.kind]
        if op.returned and answer != op.result:
            return False
        value = op.value if swaps or op.kind == "put" else value
    return True


def test_the_search_agrees_with_trying_every_order(rng):
    verdicts = []
    for _ in range(1000):
        history = [random_op(rng, number) for number in range(5)]
        committed = {op.session for op in history}
        verdicts.append(any(map(explains, permutations(history))))
        if verdicts[-1]:
            assert check_linearizable(history, committed)
        else:
            with pytest.raises(Violation, match="no order explains key b'k'"):
                check_linearizable(history, committed)
    assert 100 < sum(verdicts) < 900


def test_a_write_that_was_not_committed_explains_nothing_and_a_budget_ends_the_search(rng):
    put, get = random_op(rng, 1), random_op(rng, 2)
    vars(put).update(kind="put", value=b"a", invoked=1, returned=0)
    vars(get).update(kind="get", result=b"a", invoked=2, returned=3)
    assert check_linearizable([put, get], {put.session})
    assert not check_linearizable([put, get], {put.session}, budget=1)
    with pytest.raises(Violation):
        check_linearizable([put, get], set())
