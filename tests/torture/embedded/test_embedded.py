"""The checker of object calls finds each kind of fault, and a short round has none."""

import random
from copy import deepcopy
from dataclasses import replace

import pytest

from tests.harness.checkers import Violation
from tests.torture.embedded.history import Call, check_calls, plain
from tests.torture.embedded.program import raised, returned
from tests.torture.embedded.scene import EmbeddedRound, EmbeddedScene
from tests.torture.kinds import KINDS


def faultless(module):
    """Return calls that ran one after the other, and the state that they leave."""
    model, calls = module.make(), {}
    for number in range(300):
        id, draft = f"call {number}", deepcopy(model)
        method, *arguments = module.draw(random.Random(id))
        try:
            result = getattr(draft, method)(id, *arguments)
            end = raised(TypeError()) if method == "spoil" else returned(result)
        except Exception as error:
            end = raised(error)
        model = draft if end[0] == "returned" else model
        calls[id] = Call(id, number, number + 0.5, *end)
    return calls, model.state()


@pytest.mark.sample(1)
@pytest.mark.parametrize("name", EmbeddedScene.modules)
def test_the_checker_finds_each_kind_of_fault(name):
    module = plain(name)
    calls, (journal, state) = faultless(module)
    ends = check_calls(module, calls, {1: (journal, state)})
    assert all(ends[how] for how in ("returned", "raised", "unstorable", "read"))
    write = calls[journal[20]]
    read = next(
        call for call in calls.values() if call.how == "returned" and call.id not in journal
    )

    def changed(call, **fields):
        return calls | {call.id: replace(call, **fields)}, {1: (journal, state)}

    faults = [
        ("not among", calls, {1: (journal[:-1], state)}),
        ("2 times", calls, {1: ([*journal, journal[0]], state)}),
        ("other calls", calls, {1: (journal, state), 2: (journal[1:], state)}),
        ("member 2 has", calls, {1: (journal, state), 2: (journal, "another")}),
        ("1 times", *changed(write, how="not_applied")),
        ("plain Python", *changed(write, text="another")),
        ("plain Python", *changed(read, text="another")),
        ("began after", *changed(read, began=900, ended=901)),
        ("began later", *changed(write, began=-2, ended=-1)),
    ]
    for words, *history in faults:
        with pytest.raises(Violation, match=words):
            check_calls(module, *history)


@pytest.mark.long
@pytest.mark.parametrize(
    ("seed", "kinds"),
    [(1, {"kill", "pause", "net"}), (2, {"snapshot", "crash", "transfer"}), (3, {"wrong"})],
)
def test_objects_are_the_same_everywhere_through_faults(seed, kinds):
    chosen = [kind for kind in KINDS if kind.kind in kinds]
    tally = EmbeddedRound(seed, 15.0, chosen, tell=print, make=EmbeddedScene).run()
    print(*tally.lines(), sep="\n")
    assert tally.faults.total() > 0, "no fault provably happened"
    assert min(tally.object_calls[how] for how in ("returned", "raised", "read")) > 10
    assert all(recovery.own is not None for recovery in tally.recoveries)
