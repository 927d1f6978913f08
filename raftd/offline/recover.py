"""Recovery: builds a new cluster from a survivor's data after a majority is permanently lost.

There are four steps, so that an operator can review each before the next:

1. *collect* reads a report from each survivor's data directory.
2. *plan* chooses one survivor and states what may be lost.
3. *apply* turns that survivor's data into a one-node cluster with a new id.
4. *verify* reads the result back. The other hosts are then added as new members.

An entry is acknowledged once a majority has stored it. If the lost nodes could not form a majority
on their own, the survivor with the highest (last term, last index) has every acknowledged entry
(Raft 5.4.1). Otherwise the lost nodes may have acknowledged entries that no survivor knows about.
A survivor whose log is incomplete counts as lost in this, since it may have dropped such entries.

That holds within one history. Survivors of different histories each have writes that the others
lack, and only the operator can choose between them.

The lost nodes cannot rejoin: handshakes fail because the cluster id differs, and their node ids are
recorded as removed. The survivor begins a new timeline at its first start, so no index, revision or
term is reused.
"""

import shlex
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import MISSING, asdict, dataclass, field, fields
from typing import Any, Final, Self

from raft import majority
from raft.eraftpb import AddNode, ConfChange, EntryConfChange, EntryNormal
from raftd.offline.history import history_of
from raftd.storage import keys
from raftd.storage.growth import load_growth
from raftd.storage.identity import (
    decode_json,
    encode_json,
)
from raftd.storage.incomplete import SIDE_INCOMPLETE
from raftd.storage.kvstore import ColumnFamily, KeyValueStore
from raftd.storage.log_store import FIRST_APPLIED, LogStore
from raftd.storage.standing import load_standing
from raftwire.errors import REPLACE, RESTORE_ALL, SALVAGE, in_lines

_REPORT_FORMAT: Final = 2
_PLAN_FORMAT: Final = 1
"""A recovered data directory keeps its plan, and each start reads it."""

_SAMPLED_TERMS: Final = 64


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
        values, known = decode_json(data, what), {one.name: one for one in fields(cls)}
        kind = known["kind"].default
        if values.get("kind") != kind:
            raise RecoveryRefused(f"{what} is not a {kind}")
        required = {k for k, one in known.items() if one.default is one.default_factory is MISSING}
        newest: Any = known["format"].default
        is_known = values.get("format") in range(1, newest + 1)
        if not (is_known and required <= values.keys() <= known.keys()):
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
    # See `raftd.offline.history`. Reports of format 1 have none of the next nine.
    timeline: str = ""
    birth: str = ""
    history: str = ""
    outvoted_at: int = 0  # An index at which a majority had other data; 0: none.
    differs_from: list[int] = field(default_factory=list)  # Its opponents in a dispute.
    samples: list[list[int]] = field(default_factory=list)  # (index, checksum) of some entries.
    incomplete: bool = False  # The end of its log, perhaps acknowledged, was lost in a power cut.
    # The voters after a change that it has lost with that end, if it was the only voter before.
    later_voters: list[int] = field(default_factory=list)
    promoted: int = 0  # The node that entry `config_index` has promoted; 0: none, or compacted.
    kind: str = "raftd recovery report"
    format: int = _REPORT_FORMAT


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
    format: int = _PLAN_FORMAT


def collect(store: LogStore, now_ms: int) -> Report:
    """Summarize a survivor's data."""
    identity, hard_state, conf_state = store.identity, store.hard_state, store.conf_state
    addresses = store.load_addresses()
    last, history = store.last_index(), history_of(store)
    standing = load_standing(store, opened_before=0)
    incomplete = store.kv.side_read(SIDE_INCOMPLETE) is not None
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
        timeline=history.timeline,
        birth=history.birth,
        history=history.text,
        outvoted_at=standing.outvoted_at,
        differs_from=standing.opponents(identity.node_id, conf_state),
        samples=_samples(store),
        incomplete=incomplete,
        later_voters=_later_voters(store) if incomplete else [],
        promoted=_promoted(store),
    )


def _promoted(store: LogStore) -> int:
    """Return the node that the last applied change made a voter without a joint configuration."""
    index = store.conf_state.config_index
    if not store.first_index() <= index <= store.last_index():
        return 0
    ((entry, _),) = store.iterate(index, index + 1)
    if entry.entry_type != EntryConfChange:
        return 0
    change = ConfChange.FromString(entry.data)
    return change.node_id if change.change_type == AddNode else 0


def _later_voters(store: LogStore) -> list[int]:
    """Return the voters of a recorded growth that the log does not reach."""
    growth, last = load_growth(store.kv), store.last_index()
    is_lost = growth is not None and (store.term(last), last) < (growth.term, growth.entry)
    return growth.voters if growth is not None and is_lost else []


def _samples(store: LogStore) -> list[list[int]]:
    """Return checksums of entries, at indexes that the report of another log probably has too.

    These are the entries that follow a leader's empty one, and the last multiples of each power
    of two.
    """
    first, last = store.first_index(), store.last_index()
    indexes = {start + step for start, _ in store.term_runs()[-_SAMPLED_TERMS:] for step in (1, 2)}
    for shift in range(last.bit_length()):
        indexes.update(((last >> shift) - back) << shift for back in (0, 1))
    return [
        [index, zlib.crc32(entry.context + entry.data)]
        for index in sorted(indexes)
        if first <= index <= last
        for entry, _ in store.iterate(index, index + 1)
    ]


def make_plan(
    reports: Sequence[Report],
    new_cluster_id: bytes,
    now_ms: int,
    *,
    chosen: int = 0,
    force: bool = False,
    files: Mapping[int, str] | None = None,
) -> Plan:
    """Choose the survivor to continue with, and explain what may be lost.

    Args:
        chosen: The operator's choice; 0 selects the most recent log that is not outvoted.
        force: Recover even if a majority survives, or if ``chosen`` lacks entries or is outvoted.
        files: The file of each node's report, for the commands that a refusal advises.
    """
    _check_reports(reports, files or {})
    # The newest applied configuration determines whose acknowledgements counted last.
    newest = max(reports, key=lambda report: (report.config_index, report.applied))
    # Only the former single voter knows of a change that it has lost; its learners do not.
    alone = newest.voters_outgoing or newest.voters
    later = [k for one in reports if alone == [one.node_id] for k in one.later_voters]
    later = later or newest.later_voters
    members = {*newest.voters, *newest.voters_outgoing, *newest.learners, *later}
    alive = {report.node_id for report in reports}
    known = newest.voters, newest.voters_outgoing, later
    voter_sets = [set(voters) for voters in known if voters]
    lost = sorted(set().union(*voter_sets) - alive)
    # A node with an incomplete log waits for all voters; see `raftd.consensus.lost_entries`.
    electors = alive - _incomplete(reports) if lost else alive
    has_quorum = all(len(voters & electors) >= majority(len(voters)) for voters in voter_sets)
    holders = _only_copies(reports, set().union(*voter_sets))
    # The voters would wait for those entries, or replace them. A change may let a holder lead.
    is_stuck = bool(holders) and not _pending_changes(reports)
    if has_quorum and not (is_stuck or force):
        raise RecoveryRefused(
            in_lines(
                f"nodes {_ids(alive)} are a majority of the voters {_ids(newest.voters)}: start"
                " them, and the cluster continues by itself with all the data that they have",
                *_unless_stuck(reports, holders),
                REPLACE,
            )
        )
    best = _choose(reports, newest, chosen, force=force)
    risks = list(_risks(best, reports, newest, lost))
    if holders and not risks:
        risks.append(
            f"acknowledged entries after entry {best.last_index}, because the voters have lost"
            f" committed entries that node {_ids(holders)} still has"
        )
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


def _only_copies(reports: Sequence[Report], voters: set[int]) -> list[int]:
    """Return the removed nodes and learners with committed entries that surviving voters lack."""
    logs = [report for report in reports if report.node_id in voters]
    return [
        one.node_id
        for one in reports
        if logs and all(common_prefix(log, one) < one.commit for log in logs)
    ]


def _pending_changes(reports: Sequence[Report]) -> list[int]:
    """Return the indexes of the membership changes that no survivor has applied."""
    applied = max(report.applied for report in reports)
    return [index for one in reports for index in one.conf_unapplied if index > applied]


def _unless_stuck(reports: Sequence[Report], holders: Sequence[int]) -> Iterable[str]:
    """Yield advice for the cases in which a surviving majority may still elect no leader."""
    if holders:
        yield (
            f"but only node {_ids(holders)} has the last committed entries: if they all run and"
            " elect no leader, plan again with --force"
        )
    if changes := _pending_changes(reports):
        yield (
            f"but the membership change in entry {min(changes)} may need other nodes: if the"
            " survivors elect no leader, follow the advice of `raftctl health`"
        )
    for report in reports:
        absent = {*report.voters, *report.voters_outgoing} - {one.node_id for one in reports}
        if report.incomplete and absent:  # It may not know of the change that has dropped them.
            yield (
                f"but node {report.node_id} has lost the end of its log, and may wait for node"
                f" {_ids(absent)}: if the survivors elect no leader, follow the advice of"
                " `raftctl health`"
            )
    # The lost entries of an only old voter may be on nodes that cannot lead.
    for report in reports:
        is_only_voter = (report.voters_outgoing or report.voters) == [report.node_id]
        is_growing = bool(report.voters_outgoing or report.later_voters or report.conf_unapplied)
        is_shorter = _log_end(report) < max(map(_log_end, reports))
        if report.incomplete and is_only_voter and is_growing and is_shorter:
            yield (
                f"but node {report.node_id}, the only old voter, has lost the end of its log: if"
                " they all run and elect no leader, plan again without its report"
            )


def _choose(reports: Sequence[Report], newest: Report, chosen: int, *, force: bool) -> Report:
    """Return the survivor to continue with. Wrong data would spread to the whole new cluster."""
    best = max(
        reports,
        key=lambda one: (
            not one.outvoted_at,
            *_log_end(one),
            one.commit,
            one.node_id in newest.voters,
        ),
    )
    if not chosen:
        return best
    found = next((report for report in reports if report.node_id == chosen), None)
    if found is None:
        raise RecoveryRefused(f"there is no report of node {chosen}")
    if found.outvoted_at and not best.outvoted_at and not force:
        raise RecoveryRefused(
            f"{_outvoted(found)}; continue with node {best.node_id}, or give --force if you know"
            " that the majority was wrong"
        )
    if _log_end(found) < _log_end(best) and not force:
        raise RecoveryRefused(
            f"node {best.node_id} holds more than node {chosen} (up to entry"
            f" {best.last_index} of term {best.last_term}, not {found.last_index} of term"
            f" {found.last_term}); going on with node {chosen} would lose that"
        )
    return found


def _outvoted(report: Report) -> str:
    return (
        f"node {report.node_id} is outvoted: after entry {report.outvoted_at} its data differed"
        " from that of the majority"
    )


def _incomplete(reports: Sequence[Report]) -> set[int]:
    return {report.node_id for report in reports if report.incomplete}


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
    incomplete = voters & _incomplete(reports)
    # A leader counts the former voters until it has applied a promotion, which no log shows.
    current = [one for one in reports if one.config_index == newest.config_index]
    former = voters - {one.promoted for one in current}
    gone = voters & {*lost, *incomplete}
    if len(voters.intersection(lost)) >= majority(len(voters)):
        yield f"{writes}; no survivor can say whether there is any"
    elif len(gone) >= majority(len(voters)):
        copy = f"; the only copy may be on node {_ids(lost)}, so start that instead if you can"
        yield (
            f"acknowledged entries after entry {best.last_index}, because node {_ids(incomplete)}"
            f" has lost the end of its log in a power cut{copy if lost else ''}"
        )
    elif changes := [i for i in best.conf_unapplied if i > newest.applied]:
        if not lost:  # A report does not name the voters of an unapplied change.
            writes = f"writes after entry {best.last_index} on absent nodes or in incomplete logs"
        yield f"{writes}, if the membership change in entry {changes[0]} gave them a majority"
    elif len(former & gone) >= majority(len(former)):
        yield (
            f"writes after entry {best.last_index}, if the leader committed them before it applied"
            f" the promotion of node {_ids(voters - former)} in entry {newest.config_index}"
        )
    elif _may_hide_a_promotion(current) and gone and len(gone) >= majority(len(voters) - 1):
        yield (
            f"writes after entry {best.last_index}, if entry {newest.config_index} promoted a"
            " survivor; to find out, collect the reports again with this version of raftctl"
        )


def _may_hide_a_promotion(reports: Sequence[Report]) -> bool:
    """Return whether only reports of format 1 are of logs that have their last change."""
    formats = {one.format for one in reports if one.first_index <= one.config_index}
    return formats == {1} and not reports[0].voters_outgoing


def _check_reports(reports: Sequence[Report], files: Mapping[int, str]) -> None:
    """Raise RecoveryRefused unless all reports have data, and are of one history."""
    if not reports:
        raise RecoveryRefused("there is no report to plan from")
    ids = [report.node_id for report in reports]
    if len(set(ids)) != len(ids):
        raise RecoveryRefused("two reports are of the same node; give one of each survivor")
    empty = [
        f"node {report.node_id} {why}: it has no data to recover from; leave its report out"
        for report in reports
        if (why := _why_empty(report))
    ]
    histories = _histories([report for report in reports if not _why_empty(report)])
    if not histories:
        raise RecoveryRefused(
            in_lines(*empty, "look for other survivors, and unmounted disks", SALVAGE, RESTORE_ALL)
        )
    if not empty and len(histories) == 1:
        return
    choices = []
    for history in histories:
        members = sorted(report.node_id for report in history)
        names = shlex.join(files.get(member, f"{member}.json") for member in members)
        held = history[0].history or f"the entries up to {history[0].last_index}"
        choices.append(
            f"to continue with node{'s' if len(members) > 1 else ''} {_ids(members)} ({held}):"
            f" `raftctl recover plan {names} --out plan.json`"
        )
    if len(histories) > 1:
        clusters = sorted({history[0].cluster_id for history in histories})
        kind = f"clusters ({', '.join(clusters)})" if len(clusters) > 1 else "histories"
        choices.insert(
            0,
            f"the reports are of different {kind}, and each may have writes that the others lack;"
            " keep every data directory, and choose one",
        )
    raise RecoveryRefused(in_lines(*empty, *choices))


def _why_empty(report: Report) -> str:
    if not report.voters:
        return "has never been part of the cluster"
    # Counted as a survivor, it would hide the writes that its lost data had acknowledged.
    if _log_end(report) <= (FIRST_APPLIED.term, FIRST_APPLIED.index):
        return "has never received an entry, or has lost its data and started empty"
    return ""


def _histories(reports: Sequence[Report]) -> list[list[Report]]:
    """Group reports by history. The first of each group has its most recent log."""
    groups: list[list[Report]] = []
    for report in sorted(reports, key=_log_end, reverse=True):
        for group in groups:
            if all(_continues(later, report) for later in group):
                group.append(report)
                break
        else:
            groups.append([report])
    return sorted(groups, key=lambda group: min(report.node_id for report in group))


def _continues(later: Report, earlier: Report) -> bool:
    """Return whether the more recent of two logs can have all that the other has committed."""
    marks = (later.timeline, earlier.timeline), (later.birth, earlier.birth)
    return (
        later.cluster_id == earlier.cluster_id
        and all(one == other for one, other in marks if one and other)
        # Otherwise members with old copies of their data have elected a leader among themselves.
        and common_prefix(later, earlier) >= earlier.commit
        and not _share_a_term_by_chance(later, earlier)
    )


def _share_a_term_by_chance(one: Report, other: Report) -> bool:
    """Return whether two logs have different entries of one term, which one history cannot have.

    Members with old copies of their data count the terms again, and so reach the same numbers.
    """
    theirs = {index: checksum for index, checksum in other.samples}  # noqa: C416  (not tuples)
    if any(
        theirs.get(index, checksum) != checksum and _term_at(one, index) == _term_at(other, index)
        for index, checksum in one.samples
    ):
        return True
    # A leader begins its term at one index. The first term of a log may have begun before it.
    starts = {term: start for start, term in other.runs if start > other.first_index}
    return any(
        starts.get(term, start) != start for start, term in one.runs if start > one.first_index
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
            f"nothing that was acknowledged is lost: nodes {_ids(lost)} were not a majority without"
            " a survivor"
        )
    for report in sorted(reports, key=lambda report: report.node_id):
        if report.outvoted_at and report is best:
            yield (
                f"MAY BE WRONG: {_outvoted(report)}; the new cluster takes that data as right, so"
                " compare it with a backup before you let clients in"
            )
        elif report.outvoted_at:
            yield f"{_outvoted(report)}; it is not chosen"
    if opponents := _opponents(best, reports):
        yield (
            f"MAY BE WRONG: the data of node {best.node_id} differed from that of node"
            f" {_ids(opponents)}, and no majority has decided; the new cluster takes it as right,"
            " so compare the two before you let clients in"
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
            f"node {report.node_id} agrees with it up to entry {common}{beyond}; keep its data"
            " directory, and add it again with a new id and a new data directory"
        )
        if not _are_comparable(best, report):
            yield (
                f"NOT COMPARED: the reports of nodes {_ids((best.node_id, report.node_id))} have no"
                " entry in common; if members were started from old copies of their data, node"
                f" {report.node_id} may have acknowledged writes that node {best.node_id} lacks"
            )
    gone = sorted({*lost, *others})
    yield f"ids {_ids(gone)} may not return; the new cluster refuses the old nodes"


def _are_comparable(one: Report, other: Report) -> bool:
    """Return whether two reports have more in common than terms, which can be equal by chance."""
    sampled = {index for index, _ in one.samples}
    return one.applied == other.applied or any(index in sampled for index, _ in other.samples)


def _opponents(best: Report, reports: Sequence[Report]) -> set[int]:
    """Return the members that are in a dispute with ``best``."""
    found = {*best.differs_from}
    for one in reports:
        differs = one.applied == best.applied and one.digest != best.digest
        if differs or best.node_id in one.differs_from:
            found.add(one.node_id)
    return found - {one.node_id for one in reports if one.outvoted_at}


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


def recovered(kv: KeyValueStore) -> Plan | None:
    """Return the plan of this store's last recovery; None if it was never recovered."""
    sealed = kv.get(ColumnFamily.META, keys.RECOVERED)
    if sealed is None:
        return None
    return Plan.decode(keys.unseal(sealed, "the record of a recovery"), "the record of a recovery")
