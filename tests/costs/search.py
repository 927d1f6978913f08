"""Climbs from random requests to those with the costliest step, by a gauge outside of ``kv``."""

from __future__ import annotations

import contextlib
import gc
import random
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice

from raftd.etcd.keys import ANSWER_BYTES_MAX
from raftd.service.prefix import confine
from raftd.state_machine.interface import CommandRefused, HistoryCompacted
from raftd.state_machine.kv import commands, parsing
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from raftwire import AdminError, admin
from raftwire.proto import kv_pb2 as pb
from tests.costs.moves import Request
from tests.costs.states import State

_STEPS_MAX = 40
"""Steps of a read that are tried, after those that only go back through the history."""
_PARENTS = 4
"""The costliest requests, from which the search goes on."""

Gauge = Callable[[Callable[[], object]], float]
"""Runs a step and returns its cost."""


class TooLong(BaseException):
    """A step is interrupted, because it is far beyond the aim already."""


def processor_time(most: float) -> Gauge:
    """Return a gauge of seconds, which gives a step up after ``most``."""

    def measure(step):
        def interrupt(*_):
            # The timer counts the time of RocksDB's threads too.
            if time.thread_time() - started > most:
                raise TooLong

        started = time.thread_time()
        signal.signal(signal.SIGPROF, interrupt)
        signal.setitimer(signal.ITIMER_PROF, most, most / 10)
        try:
            step()
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
        return time.thread_time() - started

    return measure


def calls(most: int) -> Gauge:
    """Return a gauge of calls of functions, Python's and C's, which no load changes."""

    def measure(step):
        count = 0

        def note(frame, event, argument):
            nonlocal count
            count += event in ("call", "c_call")
            if count > most:
                raise TooLong

        sys.setprofile(note)
        try:
            step()
        finally:
            sys.setprofile(None)
        return count

    return measure


@dataclass(order=True)
class Trial:
    """The cost of a request, which is that of its longest ``step``."""

    cost: float
    request: Request = field(compare=False)
    outcome: str = field(compare=False)
    step: str = field(compare=False)


class Search:
    """Tries requests on one state, which it leaves as it was.

    Attributes:
        best: The costliest trial of each family, so that one kind of fault does not hide others.
    """

    def __init__(self, state: State, gauge: Gauge, scale: float = 1.0) -> None:
        self._state, self._gauge, self._scale = state, gauge, scale
        self._outcome = ""
        self.best: dict[str, Trial] = {}

    def start_from(self, requests: Iterable[Request]) -> None:
        """Try some requests, so that `run` can go on from the costliest."""
        for request in requests:
            self._note(self.trial(request))

    def run(self, rng: random.Random, trials: int, enough: float) -> list[Trial]:
        """Return the best trials, the costliest first; leave a family once it costs ``enough``."""
        tried: set[Request] = set()
        for number in range(trials):
            parents = sorted(each for each in self.best.values() if each.cost < enough)[-_PARENTS:]
            explores = number < trials // 3 or not parents or rng.random() < 0.2
            request = Request.draw(rng) if explores else rng.choice(parents).request.mutated(rng)
            best = self.best.get(request.family)
            if request not in tried and (best is None or best.cost < enough):
                tried.add(request)
                self._note(self.trial(request))
        return sorted(self.best.values(), reverse=True)

    def _note(self, trial: Trial) -> None:
        family = trial.request.family
        self.best[family] = max(trial, self.best.get(family, trial))

    def trial(self, request: Request, *, write: bool = False) -> Trial:
        """Return the cost of a request's longest step; with ``write`` its changes stay."""
        state, longest, self._outcome = self._state, (0.0, ""), "read"
        if request.unsaved is not None:
            state.stage(request.unsaved.command(state).SerializeToString())
        gc.freeze()  # A collection would be charged for the objects of the search.
        try:
            for name, step in self._steps(request, write):
                parsing._known_fields.cache_clear()  # Its node may see the command only now.
                longest = max(longest, (self._gauge(step), name))
        except TooLong:
            longest, self._outcome = (float("inf"), name), "interrupted"
        finally:
            gc.unfreeze()
            state.roll_back()
        return Trial(longest[0], request, self._outcome, longest[1])

    def _steps(self, request: Request, write: bool) -> Iterator[tuple[str, Callable[[], object]]]:
        state, first = self._state, request.operations[0]
        if request.way in ("txn", "command"):
            command = request.entry(state, self._scale)
            yield "checking", lambda: self._vet(command, remote=False)
            yield "confining", lambda: self._vet(command, remote=True)
            saves = request.unsaved is None
            yield "applying", lambda: self._apply(command, saves=saves, write=write)
            return
        read = {"query": self._query, "steps": self._read, "watch": self._watch}[request.way]
        steps, left = read(first.range(state)), _STEPS_MAX

        def step():
            nonlocal left
            try:
                left -= next(steps)
            except StopIteration, CommandRefused, HistoryCompacted:
                left = 0

        while left:
            yield "reading", step

    def _vet(self, command: bytes, *, remote: bool) -> None:
        """Do all that a node may do with a command before it proposes it."""
        machine, version = self._state.machine, self._state.applier.settings.cluster_version
        with contextlib.suppress(AdminError):
            if remote:
                confine(admin.propose_request(command, None, "kv"), b"", "kv")
            else:
                commands.recorded_at(command, version)
            if version < CLUSTER_VERSION_MAX:
                machine.cluster_version_needed(command)
            machine.frees_space(command)

    def _apply(self, command: bytes, *, saves: bool, write: bool) -> None:
        self._outcome = self._state.stage(command)
        if saves:  # Otherwise it would be charged for the writes of the command before it.
            self._state.save(write=write)

    # The reads yield after each step whether it counts towards `_STEPS_MAX`.

    def _query(self, wanted: pb.KvRange) -> Iterator[bool]:
        wanted.sort_target, wanted.descending, wanted.min_mod_revision = 0, False, 0
        while True:
            request = pb.KvQuery(range=wanted).SerializeToString()
            page = pb.KvQueryResult.FromString(self._state.applier.query(request))
            if not page.more:
                return
            moved, wanted.after = page.next != wanted.after, page.next
            yield moved

    def _read(self, wanted: pb.KvRange) -> Iterator[bool]:
        machine, reader = self._state.machine, self._state.applier.reader
        steps = machine.pager.read(reader, wanted, machine.revision, ANSWER_BYTES_MAX, may_cut=True)
        return (False for _ in islice(steps, 25 * _STEPS_MAX))

    def _watch(self, wanted: pb.KvRange) -> Iterator[bool]:
        machine, reader = self._state.machine, self._state.applier.reader
        watch = pb.KvWatch(key=wanted.key, range_end=wanted.range_end, prefix=wanted.prefix)
        watch.prev_kv, position = not wanted.keys_only, wanted.revision + 1
        while position <= machine.revision:
            machine.changed(reader, position)
            position = machine.changes(reader, watch.SerializeToString(), position).next
            yield True
