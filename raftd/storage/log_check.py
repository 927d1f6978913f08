"""Checks a whole log, for the offline commands."""

from collections.abc import Callable
from dataclasses import dataclass, field

from raftd.storage import keys
from raftd.storage.identity import MissingMeta
from raftd.storage.kvstore import ColumnFamily, CorruptionError
from raftd.storage.log_store import LogStore
from raftd.storage.records import decode_entry


@dataclass(slots=True)
class CheckReport:
    """The result of `check_log`."""

    first_index: int = 0
    last_index: int = 0
    entries: int = 0
    bytes: int = 0
    commit: int = 0
    applied: int = 0
    problems: list[str] = field(default_factory=list)


def check_log(store: LogStore, progress: Callable[[int], None] | None = None) -> CheckReport:
    """Read the whole log and check its checksums, continuity, terms and metadata.

    Uses constant memory. ``progress`` is called with every 10,000th index.
    """
    report = CheckReport(
        first_index=store.first_index(),
        last_index=store.last_index(),
        commit=store.hard_state.commit,
        applied=store.applied.index,
    )
    problems = report.problems
    expected, term = store.first_index(), store.term(store.first_index() - 1)
    try:
        for key, sealed in store.kv.scan(ColumnFamily.LOG):
            index = keys.log_index(key)
            if index != expected:
                problems.append(f"the log goes from {expected - 1} to {index}")
            expected = index + 1
            report.entries += 1
            report.bytes += len(sealed) - 4
            try:
                entry = decode_entry(index, sealed)
            except CorruptionError as error:
                problems.append(error.what)
                continue
            if entry.term < term:
                problems.append(f"the term falls from {term} to {entry.term} at index {index}")
            term = max(term, entry.term)
            if progress is not None and index % 10_000 == 0:
                progress(index)
    except CorruptionError as error:
        problems.append(error.what)
    if expected <= store.last_index():
        problems.append(f"the log ends at {expected - 1} instead of {store.last_index()}")
    if store.hard_state.term < term:
        problems.append(f"the current term {store.hard_state.term} is below an entry's, {term}")
    if not store.first_index() - 1 <= store.applied.index <= store.last_index():
        problems.append(f"the applied index {store.applied.index} is outside the log")
    for load in (store.load_addresses, store.load_settings, store.load_epoch):
        try:
            load()
        except (CorruptionError, MissingMeta) as error:
            problems.append(str(error))
    return report
