"""Deletes that need several commands: of a large range, or of a lease with many keys."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from raftd.etcd import errors
from raftd.etcd.call import EtcdCall
from raftd.etcd.errors import EtcdError, Status
from raftwire.limits import REQUEST_TIMEOUT_MS
from raftwire.proto import kv_pb2 as kv


class RemainingDeletes:
    """Proposes one command after the other while their results have ``more``.

    It goes on if the client stops waiting: in etcd such a call is never left half done.

    Args:
        following: Returns the command that comes after a result.
        done: Answers the call, given the last revision and the keys deleted by all commands.
    """

    def __init__(
        self,
        call: EtcdCall,
        following: Callable[[kv.KvResult], kv.KvCommand],
        done: Callable[[kv.KvResult], object],
    ) -> None:
        self._call, self._following, self._done = call, following, done
        self._deleted = 0

    def begin(self, command: kv.KvCommand) -> None:
        """Propose the first command too, so that its result is seen even if the client has left."""
        call = self._call
        request = call.request()
        request.propose.data = command.SerializeToString()
        call.authorize(request)
        # A command that waits for a leader must not be sent after its client has given up.
        step = call.invoke(partial(_propose, outlasts=call.backend.has_leader), command)
        step.add_done_callback(self._first_answered)

    def _first_answered(self, step: "asyncio.Future[Any]") -> None:
        try:
            result = step.result()
        except EtcdError as error:
            self._call.later(self._call.fail, error)
        else:
            self.after(result)

    def after(self, result: kv.KvResult) -> None:
        """Continue after a command was applied."""
        self._deleted += result.deleted
        if result.more:
            self._call.invoke(_propose, self._following(result)).add_done_callback(self._answered)
        else:
            result.deleted = self._deleted
            self._call.start(self._done, result)

    def _answered(self, step: "asyncio.Future[Any]") -> None:
        try:
            result = step.result()
        except EtcdError as error:
            if (error.status, error.text) != errors.NO_LEASE:
                # Not the error's own status: it would say that nothing has happened.
                text = (
                    f"partial delete: at least {self._deleted} keys were deleted, and others may"
                    f" remain; repeat the request to delete them; it failed with: {error.text}"
                )
                # At once: on an outvoted member, a later step would replace the error.
                self._call.fail(EtcdError(Status.UNKNOWN, text, error.reason))
                return
            result = kv.KvResult()  # The leader, or another client, has ended the lease.
        self.after(result)


def _propose(call: EtcdCall, command: kv.KvCommand, *, outlasts: bool = True) -> None:
    """Answer with a command's result; ``outlasts``: wait for it beyond a short deadline."""
    if outlasts:
        call.deadline_ms = max(call.deadline_ms, REQUEST_TIMEOUT_MS)
    call.propose(command, call.answer)
