"""Scans that end with their range; `raftd.storage.rocksdb` lists the pitfalls of rocksdict."""

from collections.abc import Callable, Iterator
from typing import Final, NoReturn

import rocksdict

from raftd.storage.kvstore import StoreError

_SKIPS_MAX: Final = 256
"""Dead records that a reverse scan steps over before it asks whether its range has more."""


def bounded_iterator(
    table: rocksdict.Rdict, end: bytes | None, *, gives_up: bool = False
) -> rocksdict.RdictIter:
    """Return an iterator that stops before ``end``. Keep ``end`` for as long as it is used.

    With ``gives_up``, a move fails once it has stepped over `_SKIPS_MAX` dead records.
    """
    options = rocksdict.ReadOptions()
    if end is not None:
        options.set_iterate_upper_bound(end)
    if gives_up:
        options.set_max_skippable_internal_keys(_SKIPS_MAX)
    return table.iter(options)


def walk(
    iterator: rocksdict.RdictIter,
    fail: Callable[[Exception], NoReturn],
    start: bytes,
    end: bytes | None,
    limit: int = 0,
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the pairs of a range. This generator keeps ``end`` alive for its iterator."""
    count = 0
    try:
        iterator.seek(start)
        while iterator.valid():
            key: bytes = iterator.key()
            if end is not None and key >= end:  # The iterators of a view have no bound.
                return
            yield key, iterator.value()
            count += 1
            if count == limit:
                return
            iterator.next()
        # Without this call, a damaged block would look like the end of the range.
        iterator.status()
    except StoreError:
        raise
    except Exception as error:
        fail(error)


def walk_back(
    impatient: rocksdict.RdictIter,
    patient: rocksdict.RdictIter,
    fail: Callable[[Exception], NoReturn],
    start: bytes,
    end: bytes | None,
) -> Iterator[tuple[bytes, bytes]]:
    """Like `walk`, from the last pair to the first.

    There is no lower bound, so ``impatient`` gives up at a run of deleted keys. ``patient`` then
    looks up the first key of the range, and goes back no further than that.
    """
    last = end
    try:
        _seek_before(impatient, last)
        while impatient.valid():
            key: bytes = impatient.key()
            if key < start:
                return
            yield key, impatient.value()
            last = key
            impatient.prev()
        if not _gave_up(impatient):
            return
        patient.seek(start)
        first = patient.key() if patient.valid() else None
        if first is not None and (last is None or first < last):
            _seek_before(patient, last)
            while patient.valid():
                yield (key := patient.key()), patient.value()
                if key == first:
                    return
                patient.prev()
        patient.status()
    except StoreError:
        raise
    except Exception as error:
        fail(error)


def _seek_before(iterator: rocksdict.RdictIter, key: bytes | None) -> None:
    if key is None:
        iterator.seek_to_last()
        return
    iterator.seek_for_prev(key)
    if iterator.valid() and iterator.key() == key:
        iterator.prev()


def _gave_up(iterator: rocksdict.RdictIter) -> bool:
    """Return whether an iterator has ended at its limit of skips; raise any other failure."""
    try:
        iterator.status()
    except Exception as error:
        if str(error).startswith("Result incomplete"):  # rocksdict has no type for it.
            return True
        raise
    return False
