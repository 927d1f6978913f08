"""``raftctl member``: shows and changes the members of the cluster."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from raftctl.command import Group, argument, command, option
from raftctl.errors import CtlError
from raftctl.options import ADDRESS, ADDRESSES, FROM_ONE, NODE_ID, NODE_IDS
from raftctl.output import Styled, format_ids, format_ms
from raftctl.session import Session
from raftctl.text import change_text, config_label, config_text, quorum_text, yes
from raftwire import admin
from raftwire.errors import Code, WireError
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
"""The default timeout of a change, in seconds; long, because new members must catch up."""

POLL: Final = 0.25
"""Seconds between two polls of a change's progress."""

member = Group(
    "member",
    """Show and change the members of the cluster.

    Voters count in majorities and may lead; learners only receive the log. New voters catch up as
    learners first. The cluster carries a change out by itself, and continues it if the leader
    fails or this command is interrupted.

    Each step waits until it is safe: a majority of the new voters, and each voter that is added,
    must be in sync, have free space and reach the others. `status` says what a change waits for.

    A change of several members passes through a joint configuration, in which both the old and the
    new majority must agree. `begin` enters it, and `finalize` or `abort` leaves it. `change` does
    all steps in one command.
    """,
)
_ONE = "One member"
_ALL = "Several members at once"


@command("list", member, "Inspecting")
def list_(session: Session) -> None:
    """List the members with their address, role, reachability and version."""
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
    if reply.outdated:
        out.line(f"warning: {reply.outdated}", "yellow")


@command("status", member, "Inspecting")
def status(session: Session) -> None:
    """Show the phase of a membership change, what it waits for, and what to do next.

    The phase is stable, preparing (new voters catch up), entering (Begin is not applied yet),
    joint, leaving (Finalize is not applied yet) or aborting (Rollback is not applied yet).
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
        out.lines("next: ", reply.advice, "dim")


_MEMBER = {"member": argument("ID", NODE_ID)}
_NEW = _MEMBER | {"addr": argument("[HOST:PORT]", ADDRESS)}
_TARGET = {
    "voters": option("--voters IDS", "All voters after the change.", NODE_IDS, required=True),
    "learners": option(
        "--learners IDS",
        "All learners after the change, or 'none'; others leave. Without it, all learners stay.",
        NODE_IDS,
    ),
    "addrs": option(
        "--addr ID=HOST:PORT,...",
        "Addresses of new nodes; not needed for those that have announced themselves.",
        ADDRESSES,
        default={},
    ),
    "successor": option(
        "--successor ID",
        "The next leader if the leader leaves.  [default: the voter with the longest log]",
        NODE_ID,
    ),
}
_EXPECT = {
    "expect_config": option(
        "--expect-config INDEX",
        "Refuse unless the current configuration has this index, which member list shows. A "
        "cluster that was never changed has no such index.",
        FROM_ONE,
    )
}
_DRY_RUN = {"dry_run": option("--dry-run", "Check and show the change, but do not make it.")}
_FORCE = {
    "unsafe": option(
        "--force, --unsafe",
        "Do not wait until the change is safe. The cluster may stop taking writes.",
    )
}
_GUARDED = _EXPECT | _DRY_RUN | _FORCE


@command("add", member, _ONE, **_NEW, **_GUARDED)
def add(
    session: Session,
    voter: bool = option("--voter", "Make it a voter at once, before it has caught up."),
    no_wait: bool = option("--no-wait", "Do not wait until it is a voter."),
    **fields: Any,
) -> None:
    """Add a node to the cluster.

    It joins as a learner, and is promoted to a voter when it has caught up. HOST:PORT is not needed
    for a node that runs with --join and has announced itself. For any other node it prints the
    command that starts it; in a cluster with TLS, add the node's certificate to that. To correct a
    wrong address, repeat the command with the right one.
    """
    id_ = fields["member"]
    if voter:
        if not fields["dry_run"]:
            session.confirm(f"Count node {id_} in the majority at once, before it has caught up?")
        fields["unsafe"] = True
    kind: MemberKind = "add_voter" if voter else "add"
    role = "learner to be promoted" if no_wait and not voter else "voter"
    _run_change(session, kind, f"ADDED {id_} as a {role}", new=id_, wait=not no_wait, **fields)


@command("add-learner", member, _ONE, **_NEW, **_EXPECT, **_DRY_RUN)
def add_learner(session: Session, /, **fields: Any) -> None:
    """Add a node that receives the log but does not vote."""
    id_ = fields["member"]
    _run_change(session, "add_learner", f"ADDED {id_} as a learner", new=id_, **fields)


@command("promote", member, _ONE, **_MEMBER, **_GUARDED)
def promote(
    session: Session,
    wait: bool = option("--wait", "First wait until it has caught up."),
    **fields: Any,
) -> None:
    """Make a learner a voter; refused while it lags."""
    _run_change(session, "promote", f"PROMOTED {fields['member']}", wait=wait, **fields)


@command("demote", member, _ONE, **_MEMBER, **_GUARDED)
def demote(session: Session, /, **fields: Any) -> None:
    """Make a voter a learner."""
    _run_change(session, "demote", f"DEMOTED {fields['member']}", **fields)


@command("remove", member, _ONE, **_MEMBER, **_GUARDED)
def remove(session: Session, /, **fields: Any) -> None:
    """Remove a member from the cluster; its id cannot be used again.

    To put another node in its place, use `raftctl member replace`: then the cluster never has fewer
    voters.
    """
    _run_change(session, "remove", f"REMOVED {fields['member']}", **fields)


@command("replace", member, _ONE, **_DRY_RUN, **_FORCE)
def replace(
    session: Session,
    old: int = argument("OLD", NODE_ID),
    new: str = argument("NEW[=HOST:PORT]"),
    **fields: Any,
) -> None:
    """Replace a member by a new node, which must already be running.

    The new node joins as a learner and catches up, then one joint change puts it in the place of
    the old one, which may be dead.
    """
    id_text, _, address = new.partition("=")
    id_ = NODE_ID(id_text)
    fields |= {"member": old, "new_member": id_, "addr": ADDRESS(address) if address else ""}
    _run_change(session, "replace", f"REPLACED {old} by {id_}", **fields)


@command("set-addr", member, _ONE)
def set_addr(
    session: Session,
    id_: int = argument("ID", NODE_ID),
    address: str = argument("HOST:PORT", ADDRESS),
    unsafe: bool = option("--force, --unsafe", "Proceed even if the member does not answer there."),
) -> None:
    """Change the peer address of a member, on all members.

    If the member keeps answering at its former address only, the cluster goes back to that within
    seconds. So stop a member before you set the address that it will move to.
    """
    reply = _request(session, "set_addr", member=id_, addr=address, unsafe=unsafe)
    session.out.result(reply, f"node {id_} is at {address}")


@command("change", member, _ALL, **_TARGET, **_GUARDED)
def change(session: Session, /, **fields: Any) -> None:
    """Change to new voters and learners; the same as begin and finalize.

    New voters first join as learners and catch up, then one joint change replaces the old
    configuration. Voters that are in neither list leave the cluster. On a terminal it asks before
    members leave; in a script it warns.
    """
    _run_change(session, "change", "DONE", **fields)


@command(
    "begin",
    member,
    _ALL,
    **_TARGET,
    auto_finalize=option("--auto-finalize", "Also finalize the change, as member change does."),
    **_GUARDED,
)
def begin(session: Session, /, **fields: Any) -> None:
    """Enter a joint configuration of the old and the new members, and stay in it.

    New voters first join as learners and catch up. While joint, the old and the new majority must
    both agree to everything. End it with `raftctl member finalize`, or go back with `raftctl member
    abort`.
    """
    if fields["auto_finalize"]:
        _run_change(session, "begin", "DONE", **fields)
    else:
        advice = "run: raftctl member finalize (or: raftctl member abort)"
        _run_change(session, "begin", "JOINT", advice=advice, **fields)


@command("finalize", member, _ALL, **_DRY_RUN, **_FORCE)
def finalize(
    session: Session,
    wait: bool = option("--wait", "Wait for new voters that cannot be reached, too."),
    **fields: Any,
) -> None:
    """Leave the joint configuration for the new one.

    This cannot be undone, so it is refused while the new majority cannot be reached, and waits
    while that majority could not serve by itself.
    """
    _run_change(session, "finalize", "FINALIZED", wait=wait, **fields)


@command("abort", member, _ALL)
def abort(
    session: Session,
    campaign: bool = option(
        "--campaign",
        "Do not wait for a leader: have this node campaign under the old majority alone.",
    ),
    dry_run: bool = _DRY_RUN["dry_run"],
) -> None:
    """Roll a change back to the previous configuration.

    This works until the change is finalized. It needs only a majority of the old voters, so the new
    ones may be dead. If no leader can be elected, the old voters campaign in turn under the old
    majority alone; with --campaign this node begins at once. Learners that joined for the change
    stay.
    """
    if not dry_run:
        session.confirm("Roll back to the configuration before the change?")
    _show(session, _request(session, "abort", campaign=campaign, dry_run=dry_run), "ABORTED")


# --- requests and their output ------------------------------------------------------------------


def _run_change(
    session: Session,
    kind: MemberKind,
    headline: str,
    *,
    advice: str = "",
    new: int = 0,
    dry_run: bool = False,
    **fields: Any,
) -> None:
    """Preview a change, ask for confirmation, request it, and wait for it.

    ``headline`` begins the line that reports success. ``new`` is the id of a node that may not be
    running yet; its start command is printed.
    """
    # An option that was not given is not part of the request.
    fields = {name: value for name, value in fields.items() if value is not None}
    preview = _request(session, kind, dry_run=True, **fields)
    extra: dict[str, Any] = {}
    if new:
        addrs = dict(preview.addrs)
        members = ",".join(addrs[i] for i in sorted(addrs) if i != new and addrs[i])
        listen = addrs.get(new) or "HOST:PORT"
        extra["start"] = f"raftd --id {new} --listen {listen} --join {members}"
        if not (preview.unchanged or preview.started):
            session.out.note(f"if it does not run yet, start it with: {extra['start']}")
    if dry_run:
        _show(session, preview, extra=extra | _outcome_fields(kind, preview))
        return
    leaving = _members(preview.before) - _members(preview.after)
    reversible = kind == "begin" and not fields["auto_finalize"]
    if leaving and not reversible:
        _confirm_leaving(session, kind, leaving, [*preview.warnings])
    with _progress(session):
        if kind in ("begin", "change", "finalize") and "expect_config" not in fields:
            reply = _request_as_previewed(session, kind, fields, preview.before.index, leaving)
        else:
            reply = _request(session, kind, **fields)
    _show(session, reply, headline, advice=advice, extra=extra | _outcome_fields(kind, reply))


def _request_as_previewed(
    session: Session, kind: MemberKind, fields: dict[str, Any], index: int, confirmed: set[int]
) -> MemberChangeReply:
    """Send a command that removes members without naming them; only ``confirmed`` ones may leave.

    The configuration may have changed since the preview at ``index``, as by a promotion.
    """
    # A cluster that was never changed has no index to expect.
    index = index or _preview_again(session, kind, fields, confirmed)
    while True:
        try:
            return _request(session, kind, **fields, expect_config=index)
        except CtlError as error:
            # A finalize would end another change than the one that was shown.
            if error.code != Code.PRECONDITION or kind == "finalize":
                raise
            refused, index = index, _preview_again(session, kind, fields, confirmed)
            if index == refused:
                raise


def _preview_again(
    session: Session, kind: MemberKind, fields: dict[str, Any], confirmed: set[int]
) -> int:
    """Return the configuration's index; raise CtlError if more members would leave by now."""
    preview = _request(session, kind, dry_run=True, **fields)
    if others := _members(preview.before) - _members(preview.after) - confirmed:
        raise CtlError(
            Code.PRECONDITION,
            f"the members have changed meanwhile, and node {format_ids(others)} would leave too; "
            "nothing was changed",
            hint="see `raftctl member list`, and repeat the command if you want that",
        )
    return preview.before.index


def _confirm_leaving(
    session: Session, kind: MemberKind, leaving: set[int], warnings: list[str]
) -> None:
    several = len(leaving) > 1
    words = (
        f"{'s' if several else ''} {format_ids(leaving)} leave{'' if several else 's'} the "
        f"cluster permanently; {'their ids' if several else 'its id'} can never be used again"
    )
    # Existing scripts run these without --yes.
    if kind in ("begin", "change", "finalize") and not (sys.stdin.isatty() and session.out.live):
        if not session.settings.yes:
            session.out.warn(f"node{words}")
    else:
        if not session.settings.yes:
            for warning in warnings:
                session.out.warn(warning)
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


def _request(session: Session, kind: MemberKind, **fields: Any) -> MemberChangeReply:
    try:
        return session.call(admin.member_change(kind, **fields), timeout=CHANGE_TIMEOUT)
    except KeyboardInterrupt:
        if not fields.get("dry_run"):
            session.out.message(
                "\nraftctl: interrupted. The cluster continues the change without this command; "
                "see `raftctl member status`, or roll it back with `raftctl member abort`."
            )
        raise


@contextmanager
def _progress(session: Session) -> Iterator[None]:
    """Show the progress of the members that a change waits for, during the ``with`` block."""
    from raftctl.progress_bar import Bars

    done = threading.Event()
    client = session.new_client(timeout=2.0)

    def show() -> None:
        with client, Bars(session.out, "catching up") as bars:
            while not done.wait(POLL):
                try:
                    reply = client.member_status()
                except WireError:
                    continue  # An election or a restart; the change's own request reports errors.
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
            for warning in reply.warnings:
                out.lines("warning: ", warning, "yellow")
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
    # In a joint configuration, the old members are the outgoing ones.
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
        out.lines("warning: ", warning, "yellow")


def _members(config: Configuration) -> set[int]:
    return {
        *config.voters,
        *config.learners,
        *config.voters_outgoing,
        *config.learners_next,
        *config.learners_outgoing,
    }
