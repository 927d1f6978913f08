"""Recovery: builds a new cluster from a survivor's data after a majority is permanently lost.

There are four steps, so that an operator can review each before the next:

1. *collect* reads a report from each survivor's data directory.
2. *plan* chooses one survivor and states what may be lost.
3. *apply* turns that survivor's data into a one-node cluster with a new id.
4. *verify* reads the result back. The other hosts are then added as new members.

An entry is acknowledged once a majority has stored it. If the lost nodes could not form a majority
on their own, the survivor with the highest (last term, last index) has every acknowledged entry
(Raft 5.4.1). Otherwise the lost nodes may have acknowledged entries that no survivor knows about.

The lost nodes cannot rejoin: handshakes fail because the cluster id differs, and their node ids are
recorded as removed. The survivor begins a new timeline at its first start, so no index, revision or
term is reused.
"""

import shutil
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path
from typing import Final, Self

from raft import majority
from raft.eraftpb import ConfState, Entry, EntryNormal, HardState
from raftd.storage import keys
from raftd.storage.bounds import SIDE_BOUNDS, Bounds, save_bounds
from raftd.storage.data_dir import DB_DIR, sync_dir, write_file
from raftd.storage.identity import (
    SIDE_IDENTITY,
    Identity,
    decode_json,
    encode_json,
    stored_identity,
)
from raftd.storage.kvstore import ColumnFamily, KeyValueStore, StoreWriteError
from raftd.storage.log_check import check_log
from raftd.storage.log_store import SIDE_RECOVERING, LogStore
from raftd.storage.records import encode_addresses
from raftd.storage.timeline import TimelineState, bar_earlier_releases, load_timeline, save_timeline

_FORMAT: Final = 1
"""Format version of reports and plans."""

_LOG = ColumnFamily.LOG
_META = ColumnFamily.META


class RecoveryRefused(Exception):
    """The recovery is impossible or unsafe; nothing was changed."""


@dataclass(frozen=True, slots=True)
class _Document:
    """The output of one recovery step and input of the next: a line of JSON with a checksum."""

    def encode(self) -> bytes:
        return encode_json(asdict(self))

    @classmethod
    def decode(cls, data: bytes, what: str) -> Self:
        """Parse a document; raise CorruptionError or RecoveryRefused if it is invalid."""
        values, known = decode_json(data, what), {field.name: field for field in fields(cls)}
        kind = known["kind"].default
        if values.get("kind") != kind:
            raise RecoveryRefused(f"{what} is not a {kind}")
        if values.get("format") != _FORMAT or values.keys() != known.keys():
            raise RecoveryRefused(f"{what} was made by another version of raftd; make it again")
        return cls(**values)


@dataclass(frozen=True, slots=True)
class Report(_Document):
    """A summary of one survivor's data."""

    cluster_id: str  # Hexadecimal.
    node_id: int
    state_machine: str
    address: str  # Its replicated peer address; may be empty.
    # Its hard state. The commit index is at least the applied index.
    term: int
    vote: int
    commit: int
    # The applied index, and the rolling digest at that index.
    applied: int
    digest: str
    # Bounds of its log. If the log is empty, last_index is first_index - 1.
    first_index: int
    last_index: int
    last_term: int
    runs: list[list[int]]  # (first index, term) of each term in the log, ascending.
    # Indexes of the membership changes in its log that are not applied yet.
    conf_unapplied: list[int]
    config_index: int
    # The configuration as of the applied index.
    voters: list[int]
    voters_outgoing: list[int]
    learners: list[int]
    addresses: dict[str, str]  # All members' addresses at the applied index, by id as text.
    collected_ms: int  # Unix time in milliseconds.
    kind: str = "raftd recovery report"
    format: int = _FORMAT


@dataclass(frozen=True, slots=True)
class Plan(_Document):
    """The decision to recover from one survivor's data."""

    # Hexadecimal.
    old_cluster_id: str
    new_cluster_id: str
    node_id: int  # The chosen survivor.
    address: str
    # The survivor's data must still match these values when the plan is applied.
    last_index: int
    last_term: int
    applied: int
    digest: str
    commit: int
    # Unapplied changes of the old membership; they are replaced with empty entries.
    conf_unapplied: list[int]
    removed: list[int]
    lost: list[int]  # Voters without a report.
    others: list[int]  # The other survivors, to be added again.
    may_lose: bool  # Whether acknowledged entries may be lost.
    words: list[str]  # The plan explained in sentences, for the operator.
    planned_ms: int
    kind: str = "raftd recovery plan"
    format: int = _FORMAT


def collect(store: LogStore, now_ms: int) -> Report:
    """Summarize a survivor's data."""
    identity, hard_state, conf_state = store.identity, store.hard_state, store.conf_state
    addresses = store.load_addresses()
    last = store.last_index()
    return Report(
        cluster_id=identity.cluster_id.hex(),
        node_id=identity.node_id,
        state_machine=identity.state_machine,
        address=addresses.get(identity.node_id, ""),
        term=hard_state.term,
        vote=hard_state.vote,
        commit=max(hard_state.commit, store.applied.index),
        applied=store.applied.index,
        digest=store.applied.digest.hex(),
        first_index=store.first_index(),
        last_index=last,
        last_term=store.term(last),
        runs=[list(run) for run in store.term_runs()],
        conf_unapplied=[
            entry.index
            for entry, _ in store.iterate(store.applied.index + 1, last + 1)
            if entry.entry_type != EntryNormal
        ],
        config_index=conf_state.config_index,
        voters=sorted(conf_state.voters),
        voters_outgoing=sorted(conf_state.voters_outgoing),
        learners=sorted({*conf_state.learners, *conf_state.learners_next}),
        addresses={str(node): addresses[node] for node in sorted(addresses)},
        collected_ms=now_ms,
    )


def make_plan(
    reports: Sequence[Report],
    new_cluster_id: bytes,
    now_ms: int,
    *,
    chosen: int = 0,
    force: bool = False,
) -> Plan:
    """Choose the survivor to continue with, and explain what may be lost.

    Args:
        chosen: The operator's choice; 0 selects the survivor with the most recent log.
        force: Recover even if a majority survives, or if ``chosen`` lacks entries.
    """
    _check_reports(reports)
    # The newest applied configuration determines whose acknowledgements counted last.
    newest = max(reports, key=lambda report: (report.config_index, report.applied))
    members = {*newest.voters, *newest.voters_outgoing, *newest.learners}
    alive = {report.node_id for report in reports}
    voter_sets = [set(voters) for voters in (newest.voters, newest.voters_outgoing) if voters]
    lost = sorted(set().union(*voter_sets) - alive)
    if all(len(voters & alive) >= majority(len(voters)) for voters in voter_sets) and not force:
        raise RecoveryRefused(
            f"nodes {_ids(alive)} are a majority of the voters {_ids(newest.voters)}: start them,"
            " and the cluster continues by itself without losing anything; replace the others with"
            " raftctl member replace"
        )
    best = max(
        reports,
        key=lambda report: (*_log_end(report), report.commit, report.node_id in newest.voters),
    )
    if chosen:
        found = [report for report in reports if report.node_id == chosen]
        if not found:
            raise RecoveryRefused(f"there is no report of node {chosen}")
        if _log_end(found[0]) < _log_end(best) and not force:
            raise RecoveryRefused(
                f"node {best.node_id} holds more than node {chosen} (up to entry"
                f" {best.last_index} of term {best.last_term}, not {found[0].last_index} of term"
                f" {found[0].last_term}); going on with node {chosen} would lose that"
            )
        best = found[0]
    risks = list(_risks(best, reports, newest, lost))
    others = sorted(alive - {best.node_id})
    removed = sorted({*members, *map(int, newest.addresses), *alive} - {best.node_id})
    return Plan(
        old_cluster_id=best.cluster_id,
        new_cluster_id=new_cluster_id.hex(),
        node_id=best.node_id,
        address=best.address,
        last_index=best.last_index,
        last_term=best.last_term,
        applied=best.applied,
        digest=best.digest,
        commit=best.commit,
        conf_unapplied=list(best.conf_unapplied),
        removed=removed,
        lost=lost,
        others=others,
        may_lose=bool(risks),
        words=list(_explain(best, reports, lost, others, new_cluster_id.hex(), risks)),
        planned_ms=now_ms,
    )


def _log_end(report: Report) -> tuple[int, int]:
    """Return the key by which an election compares logs."""
    return report.last_term, report.last_index


def _risks(
    best: Report, reports: Sequence[Report], newest: Report, lost: Sequence[int]
) -> Iterable[str]:
    """Describe the acknowledged entries that may be missing from the log of ``best``."""
    for report in reports:
        if _log_end(report) > _log_end(best):
            yield (
                f"entries {common_prefix(report, best) + 1} to {report.last_index} of node"
                f" {report.node_id}, whose log is more recent"
            )
    # In a joint configuration the old majority alone can roll back, and then commit entries.
    voters = {*(newest.voters_outgoing or newest.voters)}
    writes = f"what nodes {_ids(lost)} acknowledged among themselves after entry {best.last_index}"
    if len(voters.intersection(lost)) >= majority(len(voters)):
        yield f"{writes}; no survivor can say whether there is any"
    elif lost and (changes := [i for i in best.conf_unapplied if i > newest.applied]):
        yield f"{writes}, if the membership change in entry {changes[0]} gave them a majority"


def _check_reports(reports: Sequence[Report]) -> None:
    if not reports:
        raise RecoveryRefused("there is no report to plan from")
    clusters = {report.cluster_id for report in reports}
    if len(clusters) > 1:
        raise RecoveryRefused(
            f"the reports are of different clusters: {', '.join(sorted(clusters))}"
        )
    ids = [report.node_id for report in reports]
    if len(set(ids)) != len(ids):
        raise RecoveryRefused("two reports are of the same node; give one of each survivor")
    for report in reports:
        if not report.voters:
            raise RecoveryRefused(
                f"node {report.node_id} has never been part of the cluster: it has no data to"
                " recover from; leave its report out"
            )


def _explain(
    best: Report,
    reports: Sequence[Report],
    lost: Sequence[int],
    others: Sequence[int],
    new_cluster_id: str,
    risks: Sequence[str],
) -> Iterable[str]:
    yield (
        f"node {best.node_id} continues alone, as cluster {new_cluster_id}: it holds the log up to"
        f" entry {best.last_index} of term {best.last_term}, and knows entries up to {best.commit}"
        " to be committed"
    )
    if best.commit < best.last_index:
        yield (
            f"entries {best.commit + 1} to {best.last_index} are kept, though it is not known"
            " whether they were committed: some client may have been told that they were not"
        )
    yield from (f"MAY BE LOST: {risk}" for risk in risks)
    if not risks:
        yield (
            f"nothing that was acknowledged is lost: nodes {_ids(lost)} were no majority without a"
            " survivor"
        )
    for index in best.conf_unapplied:
        yield f"entry {index}, a change of the old membership, becomes an empty one"
    for report in sorted(reports, key=lambda report: report.node_id):
        if report.node_id == best.node_id:
            continue
        common = common_prefix(report, best)
        dropped = report.last_index - common
        beyond = f", dropping {dropped} entries" if dropped else ""
        if dropped and _log_end(report) <= _log_end(best):
            beyond += " that were never committed"
        yield (
            f"node {report.node_id} agrees with it up to entry {common}{beyond}; add it again, with"
            " an empty data directory and a new id"
        )
    gone = sorted({*lost, *others})
    yield f"ids {_ids(gone)} may not return; the new cluster refuses the old nodes"


def common_prefix(one: Report, other: Report) -> int:
    """Return the last index up to which two logs of one cluster match; 0 if unknown."""
    low = max(one.first_index, other.first_index) - 1
    high = min(one.last_index, other.last_index)
    # Equal terms at an index imply equal logs up to it (Raft 5.3), so search from the end.
    while high > low and _term_at(one, high) != _term_at(other, high):
        high -= 1
    return high


def _term_at(report: Report, index: int) -> int:
    found = 0
    for start, term in report.runs:
        if start > index:
            break
        found = term
    return found


def _ids(ids: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(ids))) or "-"


# --- applying a plan --------------------------------------------------------------------------


@dataclass(slots=True)
class Applied:
    """The result of applying a plan."""

    backup: str  # Path of the copy of the original data; empty if none was made.
    emptied: list[int]  # Indexes of the entries that were replaced with empty ones.
    resumed: bool  # Whether an earlier attempt had been interrupted.


def apply(kv: KeyValueStore, plan: Plan, backup: str = "") -> Applied:
    """Turn a survivor's store into that of a one-node cluster. Blocks.

    Safe to interrupt and repeat: every step is idempotent, and no node starts on the store until
    the last step is done. The data is first copied to ``backup``, unless that is empty.
    """
    marker = kv.side_read(SIDE_RECOVERING)
    if marker is not None:
        if Plan.decode(marker, "recovering.json") != plan:
            raise RecoveryRefused(
                "a recovery by another plan was begun here and not finished; finish that one, or"
                " put the backup back"
            )
        new = _new_identity(kv, plan)
        store = LogStore.open_for_recovery(kv, new)
    elif recovered(kv) == plan:
        timeline = load_timeline(kv)
        if timeline is None or timeline.begun:
            raise RecoveryRefused(
                "this plan was applied already, and the node has run since; nothing was changed"
            )
        return Applied(_if_present(backup), plan.conf_unapplied, resumed=True)
    else:
        store = LogStore.open(kv, read_only=True)
        check_store(store, plan)
        report = check_log(store)
        if report.problems:
            raise RecoveryRefused(f"the store is damaged: {'; '.join(report.problems)}")
        if backup:
            _copy_data_dir(kv, Path(backup))
        new = _new_identity(kv, plan)
        kv.side_write(SIDE_RECOVERING, plan.encode())
    # An earlier release may have been interrupted after it had applied and dropped the log.
    if store.first_index() <= plan.last_index + 1:
        _write_new_cluster(kv, store, new, plan, resumed=marker is not None)
    save_timeline(kv, TimelineState(plan.new_cluster_id))
    # Flush to table files, as when a store is created: the identity must survive loss of the WAL.
    kv.flush()
    position = kv.position()
    bounds = Bounds(
        term=store.hard_state.term,
        commit=store.hard_state.commit,
        opens=store.opens,
        sequence=position.sequence,
        wal=position.wal,
    )
    save_bounds(kv, bounds)
    bar_earlier_releases(kv, new)
    kv.side_delete(SIDE_RECOVERING)
    return Applied(_if_present(backup), plan.conf_unapplied, resumed=marker is not None)


def _if_present(backup: str) -> str:
    """Return ``backup`` only if it exists: the first attempt may have run with --no-backup."""
    return backup if backup and Path(backup).exists() else ""


def _copy_data_dir(kv: KeyValueStore, target: Path) -> None:
    """Make ``target`` a data directory from which the node can start as it is now."""
    if target.exists():
        raise RecoveryRefused(f"{target}, where a copy of the data would go, exists: move it away")
    partial = target.with_name(f"{target.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    try:
        partial.mkdir(mode=0o700)
        kv.checkpoint(str(partial / DB_DIR))
        for name in (SIDE_BOUNDS, SIDE_IDENTITY):
            write_file(partial, name, kv.side_read(name) or b"")
        partial.rename(target)
        sync_dir(target.parent)
    except (OSError, StoreWriteError) as error:
        shutil.rmtree(partial, ignore_errors=True)
        raise RecoveryRefused(
            f"the data cannot be copied to {target} ({error.__cause__ or error}); it is unchanged;"
            " copy the directory yourself, then repeat the command with --no-backup"
        ) from error


def check_store(store: LogStore, plan: Plan) -> None:
    """Raise RecoveryRefused if the store has changed since the plan's report was collected."""
    identity, applied = store.identity, store.applied
    last = store.last_index()
    found = (identity.node_id, identity.cluster_id.hex())
    if found != (plan.node_id, plan.old_cluster_id):
        raise RecoveryRefused(
            f"the plan is for node {plan.node_id} of cluster {plan.old_cluster_id}, this is node"
            f" {found[0]} of cluster {found[1]}"
        )
    state = (last, store.term(last), applied.index, applied.digest.hex())
    if state != (plan.last_index, plan.last_term, plan.applied, plan.digest):
        raise RecoveryRefused(
            f"the data has changed since it was collected: its log ends at entry {last} of term"
            f" {store.term(last)}, the report says {plan.last_index} of term {plan.last_term};"
            " collect and plan again"
        )


def _new_identity(kv: KeyValueStore, plan: Plan) -> Identity:
    return replace(stored_identity(kv), cluster_id=bytes.fromhex(plan.new_cluster_id))


def _write_new_cluster(
    kv: KeyValueStore, store: LogStore, new: Identity, plan: Plan, *, resumed: bool
) -> None:
    batch = store.new_batch()
    emptied = [Entry(index=index, term=store.term(index)) for index in plan.conf_unapplied]
    # An empty entry, as after an election. It also ends the replay in `raftd.legacy`.
    last = Entry(index=plan.last_index + 1, term=plan.last_term + 1)
    for entry in (*emptied, last):
        sealed = keys.seal(entry.SerializeToString(), entry.index)
        batch.put(_LOG, keys.pack_u64(entry.index), sealed)
    hard_state = HardState(
        # Start a new term, so that a vote in the old cluster cannot count in the new one.
        term=max(store.hard_state.term + (0 if resumed else 1), last.term),
        # The node applies the whole log at its first start, when its state machines are loaded.
        commit=last.index,
    )
    conf_state = ConfState(
        voters=[plan.node_id], removed=plan.removed, config_index=store.applied.index
    )
    addresses = {plan.node_id: plan.address} if plan.address else {}
    batch.put(_META, keys.IDENTITY, keys.seal(new.encode()))
    batch.put(_META, keys.ADDRESSES, keys.seal(encode_addresses(addresses)))
    batch.put(_META, keys.RECOVERED, keys.seal(plan.encode()))
    store.set_hard_state(batch, hard_state)
    store.set_conf_state(batch, conf_state)
    kv.write(batch)


def recovered(kv: KeyValueStore) -> Plan | None:
    """Return the plan of this store's last recovery; None if it was never recovered."""
    sealed = kv.get(_META, keys.RECOVERED)
    if sealed is None:
        return None
    return Plan.decode(keys.unseal(sealed, "the record of a recovery"), "the record of a recovery")
