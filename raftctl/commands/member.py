"""``raftctl member``: shows and changes the members of the cluster."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from raftctl.command import Group, argument, command, option
from raftctl.options import ADDRESS, ADDRESSES, FROM_ONE, NODE_ID, NODE_IDS
from raftctl.output import Styled, format_ids, format_ms
from raftctl.session import Session
from raftctl.text import change_text, config_label, config_text, quorum_text, yes
from raftwire import admin
from raftwire.errors import WireError
from raftwire.message_json import to_dict

if TYPE_CHECKING:
    from raftctl.output import Output
    from raftwire.admin import MemberKind
    from raftwire.proto.admin_pb2 import (
        Configuration,
        MemberChangeReply,
        MemberListReply,
        MemberStatusReply,
    )

CHANGE_TIMEOUT: Final = 60.0
"""Seconds to wait for a change when --timeout does not say otherwise: new members catch up."""

POLL: Final = 0.25
"""Seconds between two looks at what a change waits for."""

member = Group(
    "member",
    """Show and change the members of the cluster.

    voters decide and may lead; learners only follow. The cluster carries a change out by itself:
    new voters catch up as learners first, and it continues if its leader or this command ends.
    A change of several members goes through a joint state, in which both the old and the new
    majority must agree: begin enters it, finalize or abort ends it. change does it all.
    """,
)
_ONE = "One member"
_ALL = "The whole cluster at once"


@command("list", member, "Seeing")
def list_(session: Session) -> None:
    """Show the members, with what the node knows of each."""
    reply = session.call(admin.member_list())
    session.out.result(reply, lambda: _print_members(session.out, reply), rows="members")


def _print_members(out: Output, reply: MemberListReply) -> None:
    out.line(f"config {config_label(reply.config)} · {config_text(reply.config)}")
    out.line()
    rows = [
        [
            Styled(item.id, "bold" if item.leader else ""),
            item.addr or "-",
            item.role,
            "leader" if item.leader else "",
            yes(item.reachable or item.self, good=True),
            item.version or "-",
            Styled(item.error, "red"),
        ]
        for item in reply.members
    ]
    out.table(["ID", "ADDR", "ROLE", "LEADER", "REACHABLE", "VERSION", "ERROR"], rows)


@command("status", member, "Seeing")
def status(session: Session) -> None:
    """Show where a change stands: phase, since when, each majority, and missing members.

    phase is stable, preparing (new voters catch up), entering (Begin is not applied yet), joint,
    leaving (Finalize is not applied yet) or aborting (Rollback is not applied yet).
    """
    reply = session.call(admin.member_status())
    session.out.result(reply, lambda: _print_status(session.out, reply))


def _print_status(out: Output, reply: MemberStatusReply) -> None:
    style = "green" if reply.phase == "stable" else "yellow"
    since = f" for {format_ms(reply.since_ms)}" if reply.since_ms else ""
    out.line(
        f"{out.style(reply.phase.upper(), style)}{since} · "
        f"config {config_label(reply.config)} · {config_text(reply.config)}"
    )
    if reply.HasField("planned"):
        out.line(f"planned: {config_text(reply.planned)}")
    if reply.pending_index:
        out.line(f"waiting for entry {reply.pending_index} to be committed and applied")
    if reply.majorities:
        out.line()
        rows = [
            [
                item.name,
                format_ids(item.voters),
                item.needed,
                format_ids(item.acked),
                Styled(format_ids(item.missing), "" if item.satisfied else "red"),
                yes(item.satisfied, good=True),
            ]
            for item in reply.majorities
        ]
        out.table(["MAJORITY", "VOTERS", "NEEDED", "ACKED", "MISSING", "SATISFIED"], rows)
    if reply.catching_up:
        out.line()
        cells = [
            [row.id, row.addr or "-", row.state, row.matched, row.lag] for row in reply.catching_up
        ]
        out.table(["CATCHING UP", "ADDR", "STATE", "MATCH", "LAG"], cells)
    if reply.advice:
        out.line(f"next: {reply.advice}", "dim")


_MEMBER = {"member": argument("ID", NODE_ID)}
_NEW = _MEMBER | {"addr": argument("[HOST:PORT]", ADDRESS)}
_TARGET = {
    "voters": option("--voters IDS", "All voters of the new cluster.", NODE_IDS, required=True),
    "learners": option(
        "--learners IDS",
        "All learners of the new cluster, or 'none'; others leave. Without it the learners stay.",
        NODE_IDS,
    ),
    "addrs": option(
        "--addr ID=HOST:PORT,...",
        "Where new nodes listen; not needed for those that have announced themselves.",
        ADDRESSES,
        default={},
    ),
    "successor": option(
        "--successor ID",
        "The next leader if the leader leaves; otherwise the voter with the longest log.",
        NODE_ID,
    ),
}
_EXPECT = {
    "expect_config": option(
        "--expect-config INDEX",
        "Refuse unless the configuration is the one that was made at this index.",
        FROM_ONE,
    )
}
_DRY_RUN = {"dry_run": option("--dry-run", "Check and show, but change nothing.")}
_UNSAFE = {"unsafe": option("--unsafe", "Even if new voters do not answer or have not caught up.")}
_GUARDED = _EXPECT | _DRY_RUN | _UNSAFE


@command("add", member, _ONE, **_NEW, **_GUARDED)
def add(
    session: Session,
    voter: bool = option("--voter", "Make it a voter at once, before it has caught up."),
    no_wait: bool = option("--no-wait", "Do not wait until it is a voter."),
    **what: Any,
) -> None:
    """Add a node to the cluster.

    It joins as a learner, which costs the cluster nothing, and becomes a voter by itself when it
    has caught up. HOST:PORT is not needed for a node that runs with --join and has announced
    itself. Prints the command that starts the new node. To correct a wrong address, repeat the
    command with the right one.
    """
    id_ = what["member"]
    if voter:
        if not what["dry_run"]:
            session.confirm(f"Count node {id_} in the majority at once, before it has caught up?")
        what["unsafe"] = True
    kind: MemberKind = "add_voter" if voter else "add"
    role = "learner to be promoted" if no_wait and not voter else "voter"
    _carry_out(session, kind, f"ADDED {id_} as a {role}", new=id_, wait=not no_wait, **what)


@command("add-learner", member, _ONE, **_NEW, **_EXPECT, **_DRY_RUN)
def add_learner(session: Session, /, **what: Any) -> None:
    """Add a node that follows the log but is no part of any majority."""
    id_ = what["member"]
    _carry_out(session, "add_learner", f"ADDED {id_} as a learner", new=id_, **what)


@command("promote", member, _ONE, **_MEMBER, **_EXPECT, **_DRY_RUN)
def promote(
    session: Session,
    wait: bool = option("--wait", "First wait until it has caught up."),
    **what: Any,
) -> None:
    """Make a learner a voter; refused while it is too far behind."""
    _carry_out(session, "promote", f"PROMOTED {what['member']}", wait=wait, **what)


@command("demote", member, _ONE, **_MEMBER, **_GUARDED)
def demote(session: Session, /, **what: Any) -> None:
    """Make a voter a learner."""
    _carry_out(session, "demote", f"DEMOTED {what['member']}", **what)


@command("remove", member, _ONE, **_MEMBER, **_GUARDED)
def remove(session: Session, /, **what: Any) -> None:
    """Remove a member from the cluster; its id cannot be used again.

    To put another node in its place, use `raftctl member replace`: then the cluster is never
    smaller in between.
    """
    _carry_out(session, "remove", f"REMOVED {what['member']}", **what)


@command("replace", member, _ONE, **_DRY_RUN, **_UNSAFE)
def replace(
    session: Session,
    old: int = argument("OLD", NODE_ID),
    new: str = argument("NEW[=HOST:PORT]"),
    **what: Any,
) -> None:
    """Put a new node, which runs already, in the place of a member.

    The new node joins as a learner and catches up, then one joint change puts it in the place of
    the old one, which may be dead.
    """
    id_text, _, address = new.partition("=")
    id_ = NODE_ID(id_text)
    what |= {"member": old, "new_member": id_, "addr": ADDRESS(address) if address else ""}
    _carry_out(session, "replace", f"REPLACED {old} by {id_}", **what)


@command("set-addr", member, _ONE)
def set_addr(
    session: Session,
    id_: int = argument("ID", NODE_ID),
    address: str = argument("HOST:PORT", ADDRESS),
    unsafe: bool = option("--unsafe", "Even if the member does not answer there."),
) -> None:
    """Tell the cluster where a member listens now; the address is replicated."""
    reply = _ask(session, "set_addr", member=id_, addr=address, unsafe=unsafe)
    session.out.result(reply, f"node {id_} is at {address}")


@command("change", member, _ALL, **_TARGET, **_GUARDED)
def change(session: Session, /, **what: Any) -> None:
    """Change to a new cluster, from start to end.

    New voters first join as learners and catch up, then one joint change puts the new cluster in
    place of the old one. On a terminal it asks before members leave; in a script it warns.
    """
    _carry_out(session, "change", "DONE", **what)


@command(
    "begin",
    member,
    _ALL,
    **_TARGET,
    auto_finalize=option("--auto-finalize", "Leave the joint state as soon as possible."),
    **_GUARDED,
)
def begin(session: Session, /, **what: Any) -> None:
    """Enter the joint state towards a new cluster, and stay in it.

    New voters first join as learners and catch up. While joint, the old and the new majority must
    both agree to everything. End it with `raftctl member finalize`, or go back with `raftctl member
    abort`.
    """
    advice = "run: raftctl member finalize (or: raftctl member abort)"
    _carry_out(session, "begin", "JOINT", advice="" if what["auto_finalize"] else advice, **what)


@command("finalize", member, _ALL, **_DRY_RUN, **_UNSAFE)
def finalize(
    session: Session,
    wait: bool = option("--wait", "First wait until a majority of the new voters follows."),
    **what: Any,
) -> None:
    """Leave the joint state: from now on the new cluster decides alone.

    There is no way back from here, so it is refused while the new majority cannot be reached.
    """
    _carry_out(session, "finalize", "FINALIZED", wait=wait, **what)


@command("abort", member, _ALL)
def abort(
    session: Session,
    campaign: bool = option(
        "--campaign",
        "Do not wait for a leader: have this node campaign under the old majority alone.",
    ),
    dry_run: bool = _DRY_RUN["dry_run"],
) -> None:
    """Give up a change: go back to the cluster as it was before.

    The old majority is enough, even if the new one is dead. Works as long as the change is not
    finalized. If there is no leader and none is elected, the old voters campaign for it, one after
    the other; with --campaign this node begins at once. Learners that joined for the change stay.
    """
    if not dry_run:
        session.confirm("Go back to the cluster as it was before the change?")
    _show(session, _ask(session, "abort", campaign=campaign, dry_run=dry_run), "ABORTED")


# --- asking, waiting, showing -------------------------------------------------------------------


def _carry_out(
    session: Session,
    kind: MemberKind,
    headline: str,
    *,
    advice: str = "",
    new: int = 0,
    dry_run: bool = False,
    **what: Any,
) -> None:
    """Have the cluster changed: look at what it would do, ask, and wait for it.

    ``headline`` says in the past tense what was done. ``new`` may have to be started.
    """
    # An option that was not given is not part of the request.
    what = {name: value for name, value in what.items() if value is not None}
    preview = _ask(session, kind, dry_run=True, **what)
    extra: dict[str, Any] = {}
    if new:
        addrs = dict(preview.addrs)
        members = ",".join(addrs[i] for i in sorted(addrs) if i != new and addrs[i])
        listen = addrs.get(new) or "HOST:PORT"
        extra["start"] = f"raftd --id {new} --listen {listen} --join {members}"
        if not preview.unchanged:
            session.out.note(f"if it does not run yet, start it with: {extra['start']}")
    if dry_run:
        _show(session, preview, extra=extra | _outcome_fields(kind, preview))
        return
    leaving = _members(preview.before) - _members(preview.after)
    if leaving and kind != "begin":  # The joint state can be taken back.
        _confirm_leaving(session, kind, leaving)
    with _progress(session):
        reply = _ask(session, kind, **what)
    _show(session, reply, headline, advice=advice, extra=extra | _outcome_fields(kind, reply))


def _confirm_leaving(session: Session, kind: MemberKind, leaving: set[int]) -> None:
    several = len(leaving) > 1
    words = (
        f"{'s' if several else ''} {format_ids(leaving)} leave{'' if several else 's'} the "
        f"cluster permanently; {'their ids' if several else 'its id'} can never be used again"
    )
    # Scripts have always run these two without --yes.
    if kind in ("change", "finalize") and not (sys.stdin.isatty() and session.out.live):
        if not session.settings.yes:
            session.out.warn(f"node{words}")
    else:
        session.confirm(f"Node{words}. Continue?")


def _outcome_fields(kind: MemberKind, reply: MemberChangeReply) -> dict[str, Any]:
    """Return the JSON fields that sum up the answer to ``add``, ``change`` and ``replace``."""
    if kind not in ("add", "add_voter", "change", "replace"):
        return {}
    before, after = reply.before, reply.after
    fields: dict[str, Any] = {"config": to_dict(after)}
    joined = set() if reply.dry_run else {*after.voters} - {*before.voters}
    if kind == "add" and joined:
        fields["promoted"] = True
    if kind == "change":
        added = [f"added {id_} as a learner" for id_ in sorted(joined - _members(before))]
        fields["steps"] = [*added, f"{format_ids(joined)} caught up"] if joined else []
    return fields


def _ask(session: Session, kind: MemberKind, **what: Any) -> MemberChangeReply:
    try:
        return session.call(admin.member_change(kind, **what), timeout=CHANGE_TIMEOUT)
    except KeyboardInterrupt:
        if not what.get("dry_run"):
            session.out.message(
                "\nraftctl: interrupted. The cluster continues the change without this command; "
                "see `raftctl member status`, or give it up with `raftctl member abort`."
            )
        raise


@contextmanager
def _progress(session: Session) -> Iterator[None]:
    """Show what a change waits for, as long as the caller waits for it."""
    from raftctl.progress_bar import Bars

    done = threading.Event()
    client = session.new_client(timeout=2.0)

    def show() -> None:
        with client, Bars(session.out, "catching up") as bars:
            while not done.wait(POLL):
                try:
                    reply = client.member_status()
                except WireError:
                    continue  # An election, or a node that restarts; the change itself says more.
                rows = {row.id: row for row in reply.catching_up}
                for id_, why in reply.waits_for.items():
                    row = rows.get(id_)
                    matched, lag = (0, 1) if row is None else (row.matched, row.lag)
                    bars.update(id_, matched, matched + lag, why)

    thread = threading.Thread(target=show, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def _show(
    session: Session,
    reply: MemberChangeReply,
    headline: str = "",
    *,
    advice: str = "",
    extra: dict[str, Any] | None = None,
) -> None:
    """Show what a change did, or in a dry run would do."""

    def human() -> None:
        out = session.out
        if reply.unchanged:
            out.line(f"nothing to do: {config_text(reply.after)}")
            return
        _print_difference(out, reply)
        if reply.dry_run:
            # A dry run does not contact nodes that are not members yet.
            unasked = {*reply.after.voters, *reply.after.promotable} - _members(reply.before)
            more = f"; node {format_ids(unasked)} was not contacted, and is assumed to be reachable"
            more = more if unasked else ""
            out.line(f"dry run: nothing was changed{more}", "yellow")
        else:
            took = f" in {format_ms(reply.took_ms)}" if reply.took_ms else ""
            done = out.style(f"{headline} at index {reply.index}{took}", "bold")
            out.line(f"{done}: {config_text(reply.after)}")
            if advice:
                out.line(advice, "dim")

    session.out.result({**to_dict(reply), **(extra or {})}, human)


def _print_difference(out: Output, reply: MemberChangeReply) -> None:
    """Write the members before and after, and what the two majorities tolerate."""
    before, after = reply.before, reply.after
    # A joint state is between two configurations: what it goes from is the outgoing one.
    old_voters = before.voters_outgoing if before.joint else before.voters
    old_learners = before.learners_outgoing if before.joint else before.learners
    items: list[tuple[str, object]] = [
        ("voters", change_text(old_voters, after.voters)),
        ("learners", change_text(old_learners, [*after.learners, *after.learners_next])),
    ]
    gone = {*old_voters, *old_learners} - {*after.voters, *after.learners, *after.learners_next}
    if gone:
        items.append(("leaving", format_ids(gone)))
    if after.promotable:
        items.append(("to be promoted", format_ids(after.promotable)))
    if reply.HasField("quorum_before"):
        items.append(("old majority", quorum_text(reply.quorum_before)))
    if reply.HasField("quorum_after"):
        items.append(("new majority", quorum_text(reply.quorum_after)))
    out.pairs(items)
    for warning in reply.warnings:
        out.line(f"warning: {warning}", "yellow")


def _members(config: Configuration) -> set[int]:
    return {
        *config.voters,
        *config.learners,
        *config.voters_outgoing,
        *config.learners_next,
        *config.learners_outgoing,
    }
