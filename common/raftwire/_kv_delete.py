"""Deletes any number of keys: those of a range, or of a lease. Sans-I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from hashlib import sha256
from itertools import groupby

from raftwire import admin, kv
from raftwire._kv_calls import Fenced, fence_of, read, write
from raftwire.admin import Steps
from raftwire.errors import AdminError, Code, LockLost, Outcome
from raftwire.kv import Fence, KvQueryResult, KvResult


def delete_any_size(
    key: bytes | str,
    end: bytes | str,
    prefix: bool,
    progress: Callable[[int], object] | None,
    fence: Fenced | None,
    idempotency_key: str | None,
    timeout: float | None,
) -> Steps[KvResult]:
    """Delete a range by one command; if it is too large for that, in batches."""
    # Read once: if the lock is released and acquired again meanwhile, that is another holder.
    held = None if fence is None else fence_of(fence)
    try:
        command = kv.delete(key, end, prefix=prefix)
        result: KvResult = yield write(command, idempotency_key, timeout, fence=held)
    except AdminError as error:
        if not _is_too_large(error):
            raise
    else:
        return result
    # The cluster remembers the refusal under the caller's key, and the end of the batches under
    # this one. So a repetition deletes nothing that was put after the first call had finished.
    finished = idempotency_key and sha256(b"deleted " + idempotency_key.encode()).hexdigest()
    total = KvResult(succeeded=True)
    try:
        if not finished or (yield admin.outcome(finished, timeout=timeout)).state != "applied":
            start, stop = _span(key, end, prefix=prefix)
            done = partial(_add_batch, total, progress)
            if held is not None:
                yield from _fenced_batches(start, stop, done, held, timeout)
            elif not (yield from _in_steps(start, stop, done, timeout)):
                yield from _counted_batches(start, stop, done, timeout)
        if finished:
            total.revision = (yield write(kv.txn(), finished, timeout)).revision
    except AdminError as error:
        if not total.deleted:
            raise
        raise _partly_done(error, total.deleted, "delete the range") from error
    except LockLost as error:
        if not total.deleted:
            raise
        lost = LockLost(error.name, f"its key is gone, after {total.deleted} keys were deleted")
        lost.deleted = total.deleted
        raise lost from None
    return total


def revoke_any_size(lease: int, timeout: float | None) -> Steps[KvResult]:
    """End a lease, with as many commands as its keys need."""
    total: KvResult = yield write(kv.lease_revoke(lease), admin.new_key(), timeout)
    while total.more:
        try:
            batch: KvResult = yield write(kv.lease_revoke(lease), admin.new_key(), timeout)
        except AdminError as error:
            if not _is_refusal(error, "lease_not_found", "there is no lease"):
                raise _partly_done(error, total.deleted, "revoke the lease") from error
            total.more = False  # It has expired meanwhile, or another client has finished it.
        else:
            batch.deleted += total.deleted
            total = batch
    return total


def _partly_done(error: AdminError, deleted: int, action: str) -> AdminError:
    """Return the error of a later batch as that of the whole operation."""
    return AdminError(
        error.code,
        f"{deleted} keys were deleted before the delete failed: {error.message}",
        hint=f"{action} again to remove the rest",
        outcome=Outcome.UNKNOWN,
        details={**error.details, "deleted": deleted},
    )


_Done = Callable[[KvResult], None]
"""Called with the result of each batch."""


def _add_batch(total: KvResult, progress: Callable[[int], object] | None, batch: KvResult) -> None:
    total.parts.add(succeeded=True, deleted=batch.deleted, revision=batch.revision)
    total.deleted += batch.deleted
    total.revision = batch.revision
    if progress is not None:
        progress(total.deleted)


def _in_steps(start: bytes, stop: bytes, done: _Done, timeout: float | None) -> Steps[bool]:
    """Let the cluster choose each batch; return False if it is below cluster version 3."""
    command = kv.KvCommand()
    wanted = command.delete_range
    wanted.key, wanted.range_end, wanted.in_steps = start, stop, True
    while True:
        try:
            batch: KvResult = yield write(command.SerializeToString(), admin.new_key(), timeout)
        except AdminError as error:
            # A daemon of 0.2.0 ignores the field, and so refuses the range again.
            is_old = error.code == Code.UNSUPPORTED or _is_too_large(error)
            if is_old and not wanted.max_mod_revision:
                return False
            raise
        done(batch)
        if not batch.more:
            return True
        # Keys that are written after the first command stay, as if it had deleted them all.
        wanted.key, wanted.max_mod_revision = batch.next, wanted.max_mod_revision or batch.revision


def _fenced_batches(
    start: bytes, stop: bytes, done: _Done, fence: Fence, timeout: float | None
) -> Steps[None]:
    """Delete the keys that are older than the first read, a page at a time.

    A fence needs a transaction, in which the cluster takes no steps.
    """
    began = limit = 0
    while True:
        query = kv.range_(start, stop, keys_only=True, limit=limit)
        page: KvQueryResult = yield read(query, timeout=timeout)
        began = began or page.revision
        for first, end in _runs_up_to(began, page):
            unchanged = kv.KvCompare(
                key=first, range_end=end, relation=kv.KvCompare.LESS, mod_revision=began + 1
            )
            command = kv.txn([unchanged], [kv.delete(first, end)])
            try:
                batch: KvResult = yield write(command, admin.new_key(), timeout, fence=fence)
            except AdminError as error:
                if len(page.kvs) == 1 or not _is_too_large(error):
                    raise
                batch, limit = KvResult(), len(page.kvs) // 2
            if not batch.succeeded:
                start = first
                break
            done(KvResult(deleted=batch.parts[0].deleted, revision=batch.revision))
        else:
            if not page.more:
                return
            start = page.next + b"\0"


def _runs_up_to(revision: int, page: KvQueryResult) -> Iterator[tuple[bytes, bytes]]:
    """Yield the ranges of a page whose keys were all last written up to a revision."""
    for is_old, pairs in groupby(page.kvs, lambda pair: pair.mod_revision <= revision):
        if is_old:
            keys = [pair.key for pair in pairs]
            yield keys[0], keys[-1] + b"\0"


def _counted_batches(start: bytes, stop: bytes, done: _Done, timeout: float | None) -> Steps[None]:
    """Delete as many keys at a time as the node counts in one query, new ones included."""
    while True:
        counted: KvQueryResult = yield read(
            kv.range_(start, stop, count_only=True), timeout=timeout
        )
        until = counted.next + b"\0" if counted.more else stop
        try:
            done((yield write(kv.delete(start, until), admin.new_key(), timeout)))
        except AdminError as error:
            if _is_too_large(error):
                continue  # Many keys were put there since they were counted.
            raise
        if not counted.more:
            return
        start = until


def _span(key: bytes | str, end: bytes | str, *, prefix: bool) -> tuple[bytes, bytes]:
    """Return a range as its first key and its end; one zero byte is the end of all keys."""
    start, stop = (each.encode() if isinstance(each, str) else each for each in (key, end))
    if prefix:
        bare = start.rstrip(b"\xff")
        stop = bare[:-1] + bytes((bare[-1] + 1,)) if bare else b"\0"
    return start, stop


def _is_too_large(error: AdminError) -> bool:
    return _is_refusal(error, "too_many_keys", "the range holds more than")


def _is_refusal(error: AdminError, reason: str, text: str) -> bool:
    if error.code != Code.REFUSED:
        return False
    # At cluster version 1 refusals have no reason code, and their text is fixed.
    given = error.details.get("reason")
    return given == reason if given else text in error.message
