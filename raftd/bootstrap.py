"""Opens or initializes a node's data directory, and assembles the member and its services."""

import hashlib
import os
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final, cast

from raft.eraftpb import ConfState
from raftd.config.daemon_config import DaemonConfig
from raftd.legacy.directory import open_store
from raftd.member import Member
from raftd.membership.join import find_cluster
from raftd.offline import recover
from raftd.service.handlers.log import LogService
from raftd.service.handlers.maintenance import DataService
from raftd.service.handlers.membership import MembershipService
from raftd.service.handlers.soundness import SoundnessService
from raftd.service.handlers.status import StatusService
from raftd.service.service import Service
from raftd.service.unix_socket import AdminServer
from raftd.snapshot.files import set_aside
from raftd.snapshot.preload import preloaded
from raftd.state_machine.interface import StateMachine
from raftd.state_machine.registry import create
from raftd.storage.data_dir import close_to_group, io_errors, is_initialized
from raftd.storage.identity import Identity, IdentityError, check_token, expect
from raftd.storage.log_store import (
    FIRST_APPLIED,
    SIDE_INITIALIZING,
    SIDE_RECOVERING,
    UNFINISHED_RECOVERY,
    LogStore,
)
from raftd.storage.refused import forget_refusal, is_left_over, is_unused
from raftd.storage.rocksdb import RocksStore
from raftd.storage.timeline import TimelineState, save_timeline
from raftd.telemetry.logger import Log
from raftd.telemetry.timing import now_ms
from raftd.transport.tls import Security
from raftd.version import __version__
from raftwire.errors import SORT_OUT, in_lines
from raftwire.peer import Expectations

_CHECK_MOUNT: Final = (
    "if --data-dir is wrong or its disk is not mounted, correct that and start the node again"
)


class StartRefused(Exception):
    """The node may not start with these settings; the text says why and what to do."""


def cluster_id_of(peers: Mapping[int, str], token: str) -> bytes:
    """Return the id of a cluster whose first members are started with these peers.

    All first members must compute the same id without communication, so it is derived from their
    common settings: ids, addresses and the token.
    """
    text = "".join(f"{node_id}={peers[node_id]}\n" for node_id in sorted(peers))
    return hashlib.sha256(f"raftd cluster\n{token}\n{text}".encode()).digest()[:16]


def will_join(config: DaemonConfig) -> bool:
    """Return whether `open_member` will wait for a member to answer."""
    return bool(config.join) and not _has_data(_directory(config))


async def _open_data(
    config: DaemonConfig,
    incarnation: int,
    security: Security,
    log: Log,
    machine_named: Callable[[str], StateMachine],
) -> LogStore:
    directory = _directory(config)
    if _has_data(directory):
        kv = await open_store(directory, partial(_check_migration, config, machine_named), log)
        if (store := _reopen(config, kv, log)) is not None:
            return store
    if config.bootstrap == "never":
        reason = f"{directory} holds no data, and --bootstrap never makes none"
        raise StartRefused(in_lines(reason, _CHECK_MOUNT, SORT_OUT))
    if config.join:
        return await _join(config, directory, incarnation, security, log, machine_named)
    if not config.peers:
        raise StartRefused(
            f"{directory} holds no data, and there are neither --peers to make a cluster with "
            "nor --join to be added to one: give one of them, or the right --data-dir"
        )
    machine_named(config.state_machine)
    identity = Identity(
        cluster_id_of(config.peers, config.cluster_token),
        config.node_id,
        config.state_machine,
        created_ms=now_ms(),
    )
    voters = sorted(config.peers)
    store = _initialize(
        config,
        directory,
        identity,
        log,
        lambda kv: LogStore.create(
            kv,
            identity,
            applied=FIRST_APPLIED,
            conf_state=ConfState(voters=voters),
            addresses=config.peers,
        ),
    )
    log.info(
        "cluster created",
        cluster=identity.cluster_id.hex(),
        voters=voters,
        data=str(directory),
    )
    return store


def _directory(config: DaemonConfig) -> Path:
    return Path(os.path.abspath(config.data_dir))


def _has_data(directory: Path) -> bool:
    with io_errors(directory):
        return is_initialized(directory)


def _chosen_machine(config: DaemonConfig) -> str | None:
    """Return the state machine that was set explicitly; None if it was not."""
    return config.state_machine if config.origins["state_machine"] != "default" else None


def _check_migration(
    config: DaemonConfig, machine_named: Callable[[str], StateMachine], old: LogStore
) -> None:
    """Refuse a start that would fail, while the earlier release can still open its data."""
    if old.kv.side_read(SIDE_RECOVERING) is not None:
        raise IdentityError(UNFINISHED_RECOVERY)
    if config.max_cluster_version == 1:
        raise StartRefused(
            "this is data of release 0.1a, which can only be migrated to cluster version 2;"
            " nothing was changed; start without --max-cluster-version 1"
        )
    expect(old.identity, node_id=config.node_id)
    if not is_superseded(config, old):
        expect(old.identity, state_machine=_chosen_machine(config))
        machine_named(old.identity.state_machine)
        check_token(old.kv, config.cluster_token)


def _reopen(config: DaemonConfig, kv: RocksStore, log: Log) -> LogStore | None:
    """Return the node's data; None if it must be initialized again."""
    try:
        store = LogStore.open(kv, node_id=config.node_id)
        if is_superseded(config, store):
            kv.side_write(SIDE_INITIALIZING, b"{}\n")
            store.close()
            return None
        if reason := why_left_over(config, store):
            raise StartRefused(in_lines(reason, SORT_OUT))
        expect(store.identity, state_machine=_chosen_machine(config))
        check_token(kv, config.cluster_token)
        forget_refusal(store)
        plan = recover.recovered(kv)
    except BaseException:
        kv.close()
        raise
    if kv.torn_bytes:
        log.warning("torn write dropped", bytes=kv.torn_bytes)
    if plan is not None:
        log.info(
            "recovered data",
            old_cluster=plan.old_cluster_id,
            lost=plan.lost,
            may_lose=plan.may_lose,
        )
    return store


def is_superseded(config: DaemonConfig, store: LogStore) -> bool:
    """Return whether the first start had other settings, and nobody has relied on its data yet.

    Such data is discarded, so that a mistake in --peers can be corrected.
    """
    made = store.identity.cluster_id, store.identity.state_machine
    wanted = cluster_id_of(config.peers, config.cluster_token), config.state_machine
    return (
        is_unused(store)
        and config.bootstrap != "never"
        and (bool(config.join) or (bool(config.peers) and wanted != made))
    )


def why_left_over(config: DaemonConfig, store: LogStore) -> str:
    """Return the reason and advice if --bootstrap never forbids a start on this store, or ""."""
    if config.bootstrap != "never" or not is_left_over(store):
        return ""
    return in_lines(
        f"{_directory(config)} holds no data, only what a first start has left that another node"
        " refused, and --bootstrap never does not use that",
        _CHECK_MOUNT,
        "only if it has never run in its cluster, start it with --bootstrap auto until that"
        " cluster has formed",
    )


async def _join(
    config: DaemonConfig,
    directory: Path,
    incarnation: int,
    security: Security,
    log: Log,
    machine_named: Callable[[str], StateMachine],
) -> LogStore:
    mine = Expectations(
        node_id=config.node_id,
        cluster_id=b"",
        incarnation=incarnation,
        state_machine=_chosen_machine(config) or "",
        version=__version__,
        advertise=config.advertise,
    )
    reply = await find_cluster(config.join, mine, log, security)
    machine_named(reply.state_machine)
    identity = Identity(reply.cluster_id, config.node_id, reply.state_machine, created_ms=now_ms())

    def initialize(kv: RocksStore) -> LogStore:
        if reply.timeline_state:
            save_timeline(kv, TimelineState.decode(reply.timeline_state))
        return LogStore.create(kv, identity, addresses=dict(reply.addrs))

    store = _initialize(config, directory, identity, log, initialize)
    log.info(
        "waiting to be added",
        cluster=identity.cluster_id.hex(),
        data=str(directory),
    )
    return store


def _initialize(
    config: DaemonConfig,
    directory: Path,
    identity: Identity,
    log: Log,
    initialize: Callable[[RocksStore], LogStore],
) -> LogStore:
    kv = RocksStore.create(directory)
    try:
        for path in set_aside(kv.data_dir, identity.cluster_id):
            log.warning("snapshot of lost data kept", file=str(path))
        store = initialize(kv)
        check_token(kv, config.cluster_token)
    except BaseException:
        kv.close()
        raise
    return store


async def open_member(
    config: DaemonConfig,
    security: Security,
    log: Log,
    on_failure: Callable[[BaseException], None],
    machine_named: Callable[[str], StateMachine] = create,
    machines: Mapping[str, StateMachine] | None = None,
    before_loading: Callable[[LogStore], None] = lambda store: None,
) -> tuple[Member, AdminServer]:
    """Open a member on its data directory; return it and its admin server.

    If the data directory is empty, it is initialized as the settings say. A node that joins asks
    the members that it was given until one answers.

    Args:
        machine_named: Returns the state machine of a name, or raises UnknownStateMachine; called
            before anything is created.
        machines: Named state machines beside the default one and those built in.
        before_loading: Called with the open data before the state machines read it.

    Raises:
        StartRefused: The directory holds no data, and the settings do not allow initializing it.
        IdentityError, UnknownStateMachine, HelloRefused: The data or the cluster does not match.
        StoreError: The data is damaged, in use, or cannot be read.
    """
    incarnation = (int.from_bytes(os.urandom(8)) >> 11) or 1  # 53 bits: exact in JSON.
    store = await _open_data(config, incarnation, security, log, machine_named)
    folders = cast(RocksStore, store.kv).folders
    try:
        with io_errors(folders.data_dir):
            close_to_group(folders.data_dir)
        machine = machine_named(store.identity.state_machine)
        before_loading(store)
        async with preloaded(store.kv, store.load_epoch(), {"": machine, **(machines or {})}):
            member = Member(
                config,
                store,
                machine,
                folders=folders,
                incarnation=incarnation,
                security=security,
                log=log,
                on_failure=on_failure,
                machines=machines,
            )
    except BaseException:
        store.close()
        raise
    service = Service(member, log)
    for subject in (StatusService, MembershipService, LogService, DataService, SoundnessService):
        subject(service)
    server = AdminServer(config, service, log)
    member.attach(server)
    service.note_start()
    return member, server
