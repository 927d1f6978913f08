"""Applies the cluster's own entries: configuration changes and control commands."""

from collections.abc import Callable
from dataclasses import replace

from raft import CodecError, eraftpb, parse_conf_change
from raftd.failpoints import hit
from raftd.state_machine.hosted import (
    ApplyError,
    ApplyOutcome,
)
from raftd.state_machine.interface import (
    POSITIONS_SKIPPED,
    CommandRefused,
)
from raftd.state_machine.sessions import (
    KEPT_MS,
)
from raftd.state_machine.state import ReplicatedState
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from raftd.storage.kvstore import Batch
from raftwire.envelope import ORIGIN_BYTES
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.peer_pb2 import ControlCommand, MemberInfo, SetVersion


def apply_conf(
    state: ReplicatedState,
    batch: Batch,
    entry: eraftpb.Entry,
    on_conf_entry: Callable[[eraftpb.Entry], eraftpb.ConfState],
) -> tuple[ApplyOutcome, bytes, bytes]:
    """Apply a configuration change; return its outcome, its result, and its proposer's context."""
    context = _conf_context(entry)
    state.due = True
    try:
        conf_state = on_conf_entry(entry)
    except CommandRefused as refusal:
        return ApplyOutcome.REFUSED, str(refusal).encode(), context
    addresses = dict(state.addresses)
    if len(context) > ORIGIN_BYTES:
        try:
            info = MemberInfo.FromString(context[ORIGIN_BYTES:])
        except PARSE_ERRORS:
            raise unknown_entry(entry.index, "its addresses cannot be read") from None
        for node in info.addrs.keys() - addresses.keys():
            state.address_set_at[node] = state.planned_at  # A step only copies it from the plan.
        addresses.update(info.addrs)
        if info.ends_plan and conf_state.config_index == entry.index:
            _plan_change(state, batch, "")
    before = state.log_store.conf_state
    if before.voters_outgoing and (conf_state.voters, conf_state.learners) == (
        before.voters_outgoing,
        before.learners_outgoing,
    ):
        state.aborted_at = entry.index
    for node in {*before.voters_outgoing, *before.learners_outgoing} & {*conf_state.removed}:
        state.left_as_learner[node] = node in before.learners_outgoing
    members = eraftpb.member_ids(conf_state)
    state.set_addresses(
        batch, {node: address for node, address in addresses.items() if node in members}
    )
    state.log_store.set_conf_state(batch, conf_state)
    state.catalog.keep_only(members)
    return ApplyOutcome.APPLIED, b"", context


def apply_control(
    state: ReplicatedState, batch: Batch, index: int, data: bytes
) -> tuple[ApplyOutcome, bytes]:
    """Apply a `ControlCommand`; return its outcome and its result."""
    context = state.position
    try:
        command = ControlCommand.FromString(data)
    except PARSE_ERRORS:
        raise unknown_entry(index, "its control command cannot be read") from None
    state.due = True
    which = command.WhichOneof("command")
    if which == "set_addr":
        node = command.set_addr.id
        if node not in state.addresses and not _is_member(state, node):
            return ApplyOutcome.REFUSED, f"node {node} is not a member of the cluster".encode()
        state.set_addresses(batch, {**state.addresses, node: command.set_addr.addr})
        state.address_set_at[node] = index
        hit("address.applied")
    elif which == "advance_clock":
        step = command.advance_clock
        if not state.clock.advance(index, step.since_index, step.elapsed_ms):
            return ApplyOutcome.REFUSED, b"the clock was advanced meanwhile"
        state.run_hooks("advance")
    elif which == "expire_sessions":
        state.sessions.expire_up_to(command.expire_sessions.up_to_index)
    elif which == "set_settings":
        wanted = command.set_settings
        changes = {name.name: value for name, value in wanted.ListFields()}
        try:
            settings = replace(context.settings, **changes)
        except ValueError as error:
            return ApplyOutcome.REFUSED, str(error).encode()
        state.set_settings(batch, settings)
        state.run_hooks("advance")
    elif which == "set_version":
        return _set_version(state, batch, command.set_version)
    elif which == "set_support":
        for member in command.set_support.members:
            if _is_member(state, member.id):
                state.catalog.record(member)
    elif which == "lease_deadlines":
        if command.lease_deadlines.term != context.term:
            return ApplyOutcome.REFUSED, b"the deadlines are those of an earlier leader"
        state.lease_deadlines.apply(command.lease_deadlines)
    elif which == "plan_change":
        _plan_change(state, batch, command.plan_change.SerializeToString().hex())
        if state.settings.planned_change:
            state.planned_at = index
        else:
            state.aborted_at = index
    elif which == "make_room":
        state.run_hooks("make_room")
    elif which == "verify_at":
        state.verified = (command.verify_at.nonce, index, state.digest)
    elif which == "noop":
        return ApplyOutcome.APPLIED, b""
    else:
        raise unknown_entry(index, "its control command is not known here")
    settings = context.settings
    if settings.session_ttl_ms:
        state.sessions.expire_up_to(state.clock.index_older_than(settings.session_ttl_ms))
    state.sessions.settled = state.clock.index_older_than(KEPT_MS)
    state.sessions.sweep(settings.sessions_max)
    return ApplyOutcome.APPLIED, b""


def _plan_change(state: ReplicatedState, batch: Batch, plan: str) -> None:
    state.set_settings(batch, replace(state.settings, planned_change=plan))


def _set_version(
    state: ReplicatedState, batch: Batch, wanted: SetVersion
) -> tuple[ApplyOutcome, bytes]:
    context = state.position
    if wanted.version > CLUSTER_VERSION_MAX:
        raise unknown_entry(context.index, f"it sets cluster version {wanted.version}")
    if wanted.version <= state.settings.cluster_version:
        return ApplyOutcome.REFUSED, b"the cluster has this version already"
    if not set(eraftpb.member_ids(state.log_store.conf_state)) <= set(wanted.members):
        return ApplyOutcome.REFUSED, b"a member was added meanwhile"
    state.finish()
    leaves_version_1 = state.settings.cluster_version == 1
    if leaves_version_1 and not (
        state.clock.advanced_at or len(state.sessions) or any(context.scan(limit=1))
    ):
        # Programs of release 0.1a expect Unix time. The clock may jump to it only while no
        # earlier reading can have been stored.
        state.clock.start(context.index, wanted.unix_ms)
    state.set_settings(batch, replace(state.settings, cluster_version=wanted.version))
    if leaves_version_1 and context.index > POSITIONS_SKIPPED and state.default.name != "kv":
        # This data was restored. The history that it replaced may have used ``kv`` already.
        state.enter("kv").run_hook("restored")
    state.run_hooks("advance")
    return ApplyOutcome.APPLIED, b""


def _is_member(state: ReplicatedState, node: int) -> bool:
    conf_state = state.log_store.conf_state
    groups = conf_state.voters, conf_state.learners, conf_state.voters_outgoing
    return any(node in members for members in groups)


def _conf_context(entry: eraftpb.Entry) -> bytes:
    """Return the context inside a conf change: origin and addresses of its proposer."""
    try:
        return parse_conf_change(entry).context
    except CodecError as error:
        raise unknown_entry(entry.index, str(error)) from None


def unknown_entry(index: int, reason: str) -> ApplyError:
    """Return the error for a committed entry that this code cannot interpret."""
    return ApplyError(
        f"committed entry {index} cannot be applied: {reason}; a newer raftd may have proposed it,"
        " and passing over it would make this node differ from the others; run the version that"
        " the other members run"
    )
