"""Scans that end with their range; `raftd.storage.rocksdb` lists the pitfalls of rocksdict."""

from collections.abc import Callable, Iterator
from typing import Final, NoReturn

import rocksdict

from raftd.storage.kvstore import StoreError

_SKIP_LIMITS: Final = (4, 32, 256)
"""Dead records that a reverse scan steps over in each attempt. A record may be a megabyte."""


def bounded_iterator(
    table: rocksdict.Rdict, end: bytes | None, skips_max: int = 0
) -> rocksdict.RdictIter:
    """Return an iterator that stops before ``end``. Keep ``end`` for as long as it is used.

    With ``skips_max``, a move fails once it has stepped over so many dead records.
    """
    options = rocksdict.ReadOptions()
    if end is not None:
        options.set_iterate_upper_bound(end)
    if skips_max:
        options.set_max_skippable_internal_keys(skips_max)
    return table.iter(options)


def impatient_iterators(table: rocksdict.Rdict, end: bytes | None) -> list[rocksdict.RdictIter]:
    """Return the iterators that `walk_back` tries first."""
    return [bounded_iterator(table, end, skips_max) for skips_max in _SKIP_LIMITS]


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
    impatient: list[rocksdict.RdictIter],
    patient: rocksdict.RdictIter,
    fail: Callable[[Exception], NoReturn],
    start: bytes,
    end: bytes | None,
) -> Iterator[tuple[bytes, bytes]]:
    """Like `walk`, from the last pair to the first.

    There is no lower bound, so a run of deleted keys may lie outside of the range. Once the range's
    first key is known, the scan goes back no further than that. But that key may follow a long run
    too, so both ends are tried in turn, with growing patience.
    """
    last = end
    try:
        for iterator in impatient:
            _seek_before(iterator, last)
            while iterator.valid():
                key: bytes = iterator.key()
                if key < start:
                    return
                yield key, iterator.value()
                last = key
                iterator.prev()
            if not _gave_up(iterator):
                return
            iterator.seek(start)
            if not _gave_up(iterator):
                break
        else:
            iterator = patient
            iterator.seek(start)
            iterator.status()
        if iterator.valid():
            yield from _back_to(patient, iterator.key(), last)
    except StoreError:
        raise
    except Exception as error:
        fail(error)


def _back_to(
    iterator: rocksdict.RdictIter, first: bytes, end: bytes | None
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the pairs before ``end``, down to the stored key ``first``."""
    if end is not None and first >= end:
        return
    _seek_before(iterator, end)
    while iterator.valid():
        yield (key := iterator.key()), iterator.value()
        if key == first:
            return
        iterator.prev()
    iterator.status()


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
