"""The terms of an embedded node: handing them to jobs, ending them, and resigning."""

import asyncio
import math
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from typing import Final

from raft import Error
from raftd.embed import host
from raftd.embed.member_handle import MemberHandle
from raftd.embed.term import Term
from raftd.member import Member
from raftd.telemetry.logger import Log
from raftwire.errors import AdminError, Code

_BACKOFF_SECONDS_MAX: Final = 60.0
"""Longest pause before a handover. Without pauses, a job that fails on every member would keep
leadership moving, and the cluster from serving."""


class Leadership:
    """Notifies jobs when this node leads, and hands leadership over when one has failed."""

    def __init__(self, access: MemberHandle, log: Log) -> None:
        self._access = access
        self._log = log
        self._terms: list[Term] = []  # Those that have not ended.
        self._resigned = 0  # No job gets a term up to this one.
        self._failed_jobs = 0  # Jobs that have failed, and do not wait for another term.
        self._by_request = False  # The program has resigned, so the handover does not wait.
        self._backoff = 0.0
        self._last_handover = -math.inf
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def term(self) -> int:
        """The term that this node leads, once it has applied all earlier entries; else 0."""
        host.notice_fork()
        member = self._access.member  # Read once, because another thread may clear it.
        if member is None or self._access.failure is not None:
            return 0
        term = member.consensus.leading_term
        is_sound = not member.consensus.cluster.outvoted_at
        return term if term == member.applier.term and is_sound else 0

    def stop(self) -> None:
        """End the terms, before the node hands leadership over and stops."""
        for task in self._tasks:
            task.cancel()
        self._tasks = []
        self._end_terms()

    def _start(self) -> None:
        if not self._tasks:
            self._tasks = [
                self._access.start_task(self._watch_terms(), "raftd terms"),
                self._access.start_task(self._watch_jobs(), "raftd handover"),
            ]

    # --- terms --------------------------------------------------------------------------------

    async def terms(self) -> AsyncGenerator[Term]:
        term = None
        while term := await self._until_closed(term):
            yield term

    async def _until_closed(self, previous: Term | None) -> Term | None:
        try:
            return await self._access.wait_async(self._next(previous))
        except AdminError as error:
            self._raise_unless_closed(error)
            return None

    def blocking_terms(self) -> Iterator[Term]:
        term = None
        while True:
            try:
                term = self._access.wait(self._next(term))
            except AdminError as error:
                self._raise_unless_closed(error)
                return
            yield term

    def _raise_unless_closed(self, error: AdminError) -> None:
        if error.code != Code.SHUTTING_DOWN or not self._access.closed:
            raise error

    async def _next(self, previous: Term | None) -> Term:
        """Return the next term after ``previous`` in which this node leads."""
        self._access.running()
        self._start()
        if self._failed_jobs and (previous is None or previous.failed):
            self._failed_jobs -= 1
        await self._access.wait_for(lambda: self.term > max(previous or 0, self._resigned))
        self._terms.append(term := Term(self.term, self._resign_soon))
        return term

    async def _watch_terms(self) -> None:
        while True:
            await self._access.running().consensus.changed()
            self._end_terms()

    def _end_terms(self) -> None:
        current = self.term
        for term in [term for term in self._terms if term != current or term <= self._resigned]:
            self._terms = [other for other in self._terms if other is not term]
            term.end()

    # --- resigning ----------------------------------------------------------------------------

    def _resign_soon(self, term: Term, error: BaseException | None) -> None:
        if error is not None:
            self._log.error("a job has failed; handing leadership over", exc_info=error)
        member = self._access.member
        if self._access.in_own_thread:
            self._resign(term, error is not None)
        elif member is not None:
            term.ended.set()
            with suppress(RuntimeError):  # The node has just been closed.
                member.loop.call_soon_threadsafe(self._resign, term, error is not None)

    def _resign(self, term: int, failed: bool) -> None:
        if not self._access.is_runnable:
            return
        self._start()
        self._failed_jobs += failed
        self._by_request = self._by_request or not failed
        self._resigned = max(self._resigned, int(term))
        self._end_terms()
        self._access.running().consensus.wake()

    async def resign(self) -> None:
        """Stop leading, if this node leads; return when it does not."""
        consensus = self._access.running().consensus
        if term := consensus.leading_term:
            self._resign(term, failed=False)
            await self._access.wait_for(lambda: consensus.leading_term != term)

    async def _watch_jobs(self) -> None:
        """Hand leadership over after a resignation, and while a failed job has not restarted."""
        member = self._access.running()
        consensus = member.consensus

        def unwanted() -> int:
            term = consensus.leading_term
            abstains = self._failed_jobs and consensus.cluster.best_successor()
            return term if term <= self._resigned or abstains else 0

        while True:
            await self._access.wait_for(unwanted)
            await self._pause(member)
            if term := unwanted():
                self._resigned = term
                self._end_terms()
                await asyncio.sleep(0)  # Jobs in this loop are cancelled first.
                await _hand_over(member, term)
                self._by_request, self._last_handover = False, member.loop.time()

    async def _pause(self, member: Member) -> None:
        now = member.loop.time()
        if now - self._last_handover > 5 * _BACKOFF_SECONDS_MAX:
            self._backoff = 0.0
        await member.consensus.until(lambda: self._by_request, now + self._backoff)
        if not self._by_request:
            doubled = max(2 * self._backoff, member.config.election_timeout)
            self._backoff = min(doubled, _BACKOFF_SECONDS_MAX)


async def _hand_over(member: Member, term: int) -> None:
    """Transfer leadership; if no member takes it, step down."""
    consensus = member.consensus
    # Not by `is_active`: a distant member has yet to answer a leader that was just elected.
    timeout = consensus.raft.config.election_tick
    silent = {k for k, each in consensus.raft.prs.iter() if each.silent_ticks > timeout}
    told = consensus.raft.lead_transferee  # A second candidate would split the votes.
    # In cyclic order of ids; otherwise two members whose jobs have failed could choose each other.
    order = sorted(member.peer_ids(), key=lambda k: (k in silent, k != told, k < consensus.id, k))
    for target in order:
        if consensus.leading_term == term and consensus.cluster.best_successor({target}):
            with suppress(Error):
                consensus.transfer_leader(target)
                deadline = member.loop.time() + 2 * member.config.election_timeout
                await consensus.until(lambda: consensus.leading_term != term, deadline)
    if consensus.leading_term == term:
        consensus.step_down()
