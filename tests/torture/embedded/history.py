"""Reads the calls of the programs, and checks them against plain Python objects."""

import json
import math
import random
import sys
from collections import Counter, defaultdict
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import cache
from itertools import accumulate
from pathlib import Path
from types import ModuleType, SimpleNamespace

from tests.harness.checkers import Violation
from tests.torture.embedded.program import raised, returned

_PLAIN_RAFTD = SimpleNamespace(
    Replicated=object,
    ReplicatedDict=dict,
    ReplicatedSet=set,
    replicated=lambda method: method,
    readonly=lambda method: method,
    storable=lambda kind: kind,
)


@cache
def plain(name):
    """Return an object's module as it is without raftd."""
    module = sys.modules[f"plain_{name}"] = ModuleType(f"plain_{name}")
    path = Path(__file__).with_name(f"{name}.py")
    module.raftd = _PLAIN_RAFTD
    exec(compile(path.read_text().replace("import raftd\n", "\n"), path, "exec"), vars(module))
    return module


@dataclass
class Call:
    """A call, and how it ended: returned, raised, unstorable, not_applied or unknown."""

    id: str
    began: float
    ended: float = math.inf
    how: str = "unknown"
    position: int | None = None
    text: str = ""


def _caller(call):
    return int(call.id.partition("/")[2].partition(".")[0])


class History:
    """The calls of all programs in a folder, as far as they are written."""

    def __init__(self, folder):
        self._folder = folder
        self._offsets = Counter()
        self._calls = {}
        self._answered = []
        self.failures = []
        """Empty: what the programs meet is judged at the end."""

    def _read(self):
        for path in self._folder.glob("*.calls"):
            with path.open("rb") as file:
                file.seek(self._offsets[path])
                whole = file.read().rpartition(b"\n")[0]
            self._offsets[path] += len(whole) + bool(whole)
            for line in whole.splitlines():
                id, moment, *end = json.loads(line)
                if not end:
                    self._calls[id] = Call(id, moment)
                    continue
                call = self._calls[id] = Call(id, self._calls[id].began, moment, *end)
                if call.how == "returned":
                    self._answered.append(call)

    @property
    def written(self):
        """How many calls have returned."""
        self._read()
        return len(self._answered)

    def first_after(self, moment):
        """Return when the first call that began after ``moment`` returned."""
        self._read()
        return min((call.ended for call in self._answered if call.began >= moment), default=None)

    def callers_after(self, moment):
        """Return the ids of the processes that have had a call return since then."""
        self._read()
        return {_caller(call) for call in self._answered if call.began >= moment}

    def failures_after(self, moment, callers):
        """Return the errors of the cluster in the calls that these processes began since then."""
        self._read()
        calls = (call for call in self._calls.values() if call.began >= moment)
        failed = (call for call in calls if call.text and call.how in ("not_applied", "unknown"))
        return [f"{call.id}: {call.text}" for call in failed if _caller(call) in callers]

    def check(self, name, read_states):
        """Check the calls of one object, while they go on; return their number by their ends.

        ``read_states()`` returns what the method ``state`` gives on each member.
        """
        self._read()
        before = dict(self._calls)
        states = read_states()
        self._read()
        # A call that has ended since may be later than those states.
        calls = {
            id: before.get(id) or Call(id, call.began)
            for id, call in self._calls.items()
            if id.startswith(f"{name}/")
        }
        return check_calls(plain(name), calls, states)


def check_calls(module, calls, states):
    """Raise Violation unless one order of the calls explains every end and every member's state.

    Args:
        module: The object's module, as plain Python.
        calls: All calls by id.
        states: By member: the ids of the calls that have changed its object, and its state.
    """
    journal = max((ids for ids, _ in states.values()), key=len)
    for member, (ids, _) in states.items():
        if ids != journal[: len(ids)]:
            raise Violation("order", f"member {member} has applied other calls than another")
    for id, count in Counter(journal).items():
        if count > 1 or id not in calls or calls[id].how not in ("returned", "unknown"):
            raise Violation("once", f"{calls.get(id, id)} was applied {count} times")
    applied, at = set(journal), defaultdict(list)
    for call in calls.values():
        if call.how in ("returned", "raised"):
            if call.position is None or call.position > len(journal):
                raise Violation("lost", f"{call} is not among the {len(journal)} applied")
            if call.id not in applied:
                at[call.position].append(call)
        elif call.how == "unstorable":
            if module.draw(random.Random(call.id))[0] != "spoil":
                raise Violation("result", f"{call} stores nothing that is unstorable")
        elif call.how not in ("unknown", "not_applied"):
            raise Violation("result", f"{call} has an end that no call here may have")
    _replay(module, [calls[id] for id in journal], at, states)
    _check_times(calls, journal)
    ends = Counter(call.how for call in calls.values())
    ends["read"] = sum(call.how == "returned" for group in at.values() for call in group)
    ends["unknown, applied"] = sum(calls[id].how == "unknown" for id in journal)
    return ends


def _replay(module, applied, at, states):
    """Run the applied calls in order, and between them those that have changed nothing."""

    def run(target, call):
        method, *arguments = module.draw(random.Random(call.id))
        try:
            end = returned(getattr(target, method)(call.id, *arguments))
        except Exception as error:
            end = raised(error)
        if call.how != "unknown" and end != (call.how, call.position, call.text):
            raise Violation("result", f"{method}{arguments}: {call}, but plain Python: {end}")
        return end[0]

    model = module.make()
    for position, call in enumerate([None, *applied]):
        if call is not None and run(model, call) != "returned":
            raise Violation("result", f"{call} has changed the object, although it raises")
        for other in at[position]:
            copy = deepcopy(model, {id(model.journal): {}})
            if run(copy, other) == "returned" and copy.position != position:
                raise Violation("lost", f"{other} was acknowledged, and is not applied")
        for member, (ids, state) in states.items():
            if len(ids) == position and state != (expected := model.state()[1]):
                raise Violation("state", f"member {member} has {state}, not {expected}")


def _check_times(calls, journal):
    """No call sees one that began after its end, or misses one that another had seen before."""
    began_by = [0.0, *accumulate((calls[id].began for id in journal), max)]
    positions = {id: position for position, id in enumerate(journal, 1)}
    placed = [call for call in calls.values() if call.position is not None]
    for call in placed:
        if began_by[call.position] > call.ended:
            raise Violation("linearizability", f"{call} has seen a call that began later")
    placed += [
        replace(calls[id], position=positions[id]) for id in journal if calls[id].position is None
    ]
    ends = sorted((call.ended, call.position) for call in placed if call.how != "unknown")
    seen = done = 0
    for call in sorted(placed, key=lambda call: call.began):
        while done < len(ends) and ends[done][0] < call.began:
            seen, done = max(seen, ends[done][1]), done + 1
        if call.position - (call.id in positions) < seen:
            raise Violation("linearizability", f"{call} began after position {seen} was seen")
