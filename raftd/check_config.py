"""Checks the files, data and ports that the settings refer to, without changing anything."""

import importlib.util
import os
import stat
from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from pathlib import Path

from raftd.bootstrap import is_superseded as is_superseded, why_left_over
from raftd.check_ports import check_ports
from raftd.config.certificates import SecurityError
from raftd.config.daemon_config import DaemonConfig, Damage
from raftd.config.tls_files import load
from raftd.consensus.side_files import check_side_files
from raftd.legacy.directory import is_earlier, readable
from raftd.legacy.switch import is_being_moved
from raftd.service.access import group_id
from raftd.service.unix_socket import SocketInUse, is_stale, refuse_dead_link, require_safe
from raftd.snapshot.files import SNAPSHOTS_DIR, check_folder, files_in
from raftd.state_machine.registry import UnknownStateMachine, create
from raftd.storage import keys
from raftd.storage.damage import refuse_damaged
from raftd.storage.data_dir import (
    LOCK_FILE,
    Folders,
    cannot_open,
    check_data_dir,
    check_name,
    dead_link,
    exists,
    is_initialized,
    leads_to,
    refuse_linked_db,
    require_link_targets,
)
from raftd.storage.file_access import check_access, check_access_for_new
from raftd.storage.identity import (
    SIDE_IDENTITY,
    Identity,
    IdentityError,
    expect,
    expect_token,
)
from raftd.storage.kvstore import ColumnFamily, CorruptionError, KeyValueStore, StoreError
from raftd.storage.log_store import SIDE_RECOVERING, UNFINISHED_RECOVERY, LogStore
from raftd.storage.refused import SIDE_REFUSED
from raftd.storage.rocksdb import RocksStore
from raftwire.errors import WireError
from raftwire.limits import MEMBERS_MAX


def check_environment(config: DaemonConfig) -> list[str]:
    """Return problems with the configured files and groups, and with a new cluster's size."""
    problems = []
    too_many = len(config.peers) > MEMBERS_MAX and not config.join
    if too_many and not is_initialized(config.data_dir):
        problems.append(
            f"--peers has {len(config.peers)} members; a cluster has at most {MEMBERS_MAX}"
        )
    folder = config.log_file.parent if config.log_file is not None else None
    if folder is not None and not os.access(folder, os.W_OK | os.X_OK):
        problems.append(f"--log-file: {folder} is not a directory to write to")
    if config.tls:
        try:
            load(config, 0)
        except SecurityError as error:
            problems.append(str(error))
    for flag, name in (
        ("--admin-group", config.admin_group),
        ("--admin-readonly-group", config.admin_readonly_group),
    ):
        if name is not None and group_id(name) is None:
            problems.append(f"{flag}: there is no group {name} on this host")
    return problems


def check_start(config: DaemonConfig) -> list[str]:
    """Return the other problems that would prevent a start.

    If the node is already running, its ports and its socket may be in use.
    """
    running = _is_running(config.data_dir)
    token = None
    if running and config.cluster_token:
        # The node may delete a file while this opens it; its own check does not depend on that.
        with suppress(StoreError), closing(RocksStore.open_read_only(config.data_dir)) as store:
            token = stored_token(store)
    return [
        *_check_data(config, running),
        *_check_token(config, token),
        *_check_admin_socket(config, running),
        *check_ports(config, _ask_for_addresses(config) if running else ()),
        *_check_process(config),
    ]


def stored_token(store: KeyValueStore) -> bytes | None:
    """Return the mark of the first --cluster-token that the data was opened with."""
    return store.get(ColumnFamily.META, keys.TOKEN)


def _check_token(config: DaemonConfig, stored: bytes | None) -> Iterator[str]:
    try:
        expect_token(stored, config.cluster_token)
    except (IdentityError, StoreError) as error:
        yield str(error)


def check_restart(
    running: DaemonConfig,
    config: DaemonConfig,
    token: bytes | None,
    folders: Folders,
    bound: Collection[str],
) -> list[str]:
    """Return the problems that this process, which runs with ``running``, would have at a restart.

    It is called regularly, so it examines the data only if a setting about it has changed.
    ``token`` is the `stored_token` of its data, which is in ``folders``, and ``bound`` the
    addresses of its sockets.
    """
    problems = check_environment(config)
    directory = Path(os.path.abspath(config.data_dir))
    if config.data_dir != running.data_dir and not leads_to(directory, folders.data_dir):
        problems += _check_data(config, running=False)
        if not problems and not is_initialized(config.data_dir):
            problems.append(
                f"--data-dir {config.data_dir} holds no data: the node has it in {folders.data_dir}"
            )
    elif changed := folders.changed_link(directory):
        problems.append(_changed_link(*changed))
    elif _claims_of(config) != _claims_of(running):
        problems += _check_data(config, running=True)
    problems += _check_token(config, token)
    return [
        *problems,
        *_check_admin_socket(config, running=config.admin_socket == running.admin_socket),
        *check_ports(config, bound),
        *_check_process(config),
    ]


def _changed_link(path: Path, used: Path) -> str:
    return (
        f"{path} no longer leads to {used}, where the node writes, so the next start would lack"
        " those writes; put the link back, or stop the node and then copy its data"
    )


def _claims_of(config: DaemonConfig) -> object:
    """Return the settings that a start compares with the identity of the data."""
    return config.node_id, config.state_machine, config.origins["state_machine"]


def _check_process(config: DaemonConfig) -> list[str]:
    problems = []
    file = config.log_file
    # `check_environment` reports its folder.
    if file is not None and os.access(file.parent, os.X_OK) and not _can_append(file):
        problems.append(f"--log-file: {file} is not a file to write to")
    if config.loop == "uvloop" and importlib.util.find_spec("uvloop") is None:
        problems.append("--loop uvloop: uvloop is not installed")
    return problems


def _can_append(file: Path) -> bool:
    try:
        mode = file.stat().st_mode
    except FileNotFoundError:
        return not file.is_symlink() or os.access(file.resolve().parent, os.W_OK | os.X_OK)
    except OSError:
        return False
    return not (stat.S_ISDIR(mode) or stat.S_ISSOCK(mode)) and os.access(file, os.W_OK)


def _is_running(data_dir: Path) -> bool:
    """Return whether a node has the data open. Probing the lock itself could fail a start."""
    try:
        os.kill(int((data_dir / LOCK_FILE).read_text()), 0)
    except PermissionError:
        return True
    except OSError, ValueError, OverflowError:
        return False
    return True


def _nearest_existing(path: Path) -> Path:
    """Return the path, or the nearest directory above it that exists."""
    # os.path.exists returns False on a permission error, where Path.exists raises.
    return next(each for each in (path, *path.parents) if os.path.exists(each))


def _owner_check_applies(directory: Path) -> bool:
    """Return False if root is checking a directory for a service that runs as its owner."""
    return bool(os.geteuid()) or not directory.stat().st_uid


def _check_data(config: DaemonConfig, running: bool) -> Iterator[str]:
    directory = Path(os.path.abspath(config.data_dir))
    parent = _nearest_existing(directory)
    is_denied = not os.access(parent, os.R_OK | os.W_OK | os.X_OK)
    if not parent.is_dir():
        yield f"--data-dir {directory}: {parent} is not a directory"
    elif is_denied and not dead_link(directory):  # Nothing is made in the folder of a link.
        yield f"--data-dir {directory}: {parent} may not be read and written by user {os.geteuid()}"
    else:
        try:
            check_name(directory)
            if parent == directory and _owner_check_applies(directory):
                check_data_dir(directory, correct_mode=False)
            check_folder(directory / SNAPSHOTS_DIR)
            files_in(directory)  # A start lists the snapshots.
            if is_being_moved(directory):  # Only a start can finish the move and open the data.
                _require_identity(config, directory)
            elif is_initialized(directory):
                _require_own_data(config, directory, running)
                check_side_files(directory)
                yield from _check_left_over(config, directory, running)
                yield from _check_migration(config, directory, running)
            else:
                yield from _check_new_data(config, directory)
        except CorruptionError as error:
            yield Damage(error)
        except (StoreError, IdentityError, UnknownStateMachine) as error:
            yield str(error)
        except OSError as error:
            yield str(cannot_open(directory, error))


def _check_new_data(config: DaemonConfig, directory: Path) -> Iterator[str]:
    require_link_targets(directory)
    refuse_linked_db(directory)
    check_access_for_new(directory)
    if config.bootstrap == "never":
        yield (
            f"--data-dir {directory} holds no data, and --bootstrap never makes none: is it the "
            "right one, and is its disk mounted?"
        )
    elif not config.peers and not config.join:
        yield f"--data-dir {directory} holds no data, and neither --peers nor --join is given"
    create(config.state_machine)


def _require_identity(config: DaemonConfig, directory: Path) -> tuple[Identity, str]:
    """Return the identity, if it is this node's, and the state machine, if it is installed."""
    file = directory / f"{SIDE_IDENTITY}.json"
    try:
        identity = Identity.decode(file.read_bytes(), str(file))
    except OSError as error:
        raise IdentityError(f"{file} cannot be read: {error.strerror}") from None
    expect(identity, node_id=config.node_id)
    chosen = config.origins["state_machine"] != "default"
    machine = config.state_machine if chosen else identity.state_machine
    create(machine)
    return identity, machine


def _require_own_data(config: DaemonConfig, directory: Path, running: bool) -> None:
    """Raise the error that a start would if the data is not this node's. Skips the log."""
    RocksStore.require_database(directory)
    check_access(directory)
    refuse_damaged(directory)
    if exists(directory / f"{SIDE_RECOVERING}.json"):
        raise IdentityError(UNFINISHED_RECOVERY)
    identity, machine = _require_identity(config, directory)
    if running:
        expect(identity, state_machine=machine)
    elif config.cluster_token or machine != identity.state_machine:
        with closing(RocksStore.open_read_only(directory, stopped=True)) as store:
            try:
                expect(identity, state_machine=machine)
                expect_token(stored_token(store), config.cluster_token)
            except IdentityError:
                if not is_superseded(config, LogStore.open(readable(store), read_only=True)):
                    raise


def _check_left_over(config: DaemonConfig, directory: Path, running: bool) -> Iterator[str]:
    if running or not exists(directory / f"{SIDE_REFUSED}.json"):
        return
    with closing(RocksStore.open_read_only(directory, stopped=True)) as store:
        if reason := why_left_over(config, LogStore.open(readable(store), read_only=True)):
            yield reason


def _check_migration(config: DaemonConfig, directory: Path, running: bool) -> Iterator[str]:
    if config.max_cluster_version != 1 or running:
        return
    with closing(RocksStore.open_read_only(directory, stopped=True)) as store:
        if is_earlier(store):
            yield (
                f"--data-dir {directory} holds data of release 0.1a, which can only be migrated "
                "to cluster version 2: start without --max-cluster-version 1"
            )


def _check_admin_socket(config: DaemonConfig, running: bool) -> Iterator[str]:
    path = Path(os.path.abspath(config.admin_socket))
    if _awaits_data_dir(path.parent, config.data_dir):
        path = Path(os.path.realpath(path))
    parent = _nearest_existing(path.parent)
    try:
        refuse_dead_link(path.parent)
        if not parent.is_dir() or not os.access(parent, os.W_OK | os.X_OK):
            yield f"--admin-socket {path}: {parent} is not a directory to write to"
            return
        if parent == path.parent and _owner_check_applies(parent):
            require_safe(parent)
        if not (running and os.path.lexists(path) and stat.S_ISSOCK(path.lstat().st_mode)):
            is_stale(path)
    except SocketInUse as error:
        yield str(error)
    except OSError as error:
        yield f"--admin-socket {path}: {error.strerror}"
    group = group_id(config.admin_group) if config.admin_group is not None else None
    if group is not None and os.geteuid() and group not in (os.getegid(), *os.getgroups()):
        yield f"--admin-group: user {os.geteuid()} is not in the group {config.admin_group}"


def _awaits_data_dir(folder: Path, data_dir: Path) -> bool:
    """Return whether a link above a folder gets its target when a start makes ``data_dir``."""
    link = dead_link(folder.parent)
    if link is None or dead_link(Path(os.path.abspath(data_dir))):
        return False
    return Path(os.path.realpath(data_dir), SNAPSHOTS_DIR).is_relative_to(os.path.realpath(link))


def _ask_for_addresses(config: DaemonConfig) -> list[str] | None:
    """Return the addresses on which the running node listens; None if it cannot be asked."""
    from raftwire import Client  # Late: a start does not need the client.

    try:
        with Client(config.admin_socket, retries=False) as client:
            settings = {item.key: item.value for item in client.config().items}
    except WireError, OSError:
        return None
    addresses = (settings.get(key) for key in ("listen.peer", "http.listen", "client.listen"))
    return [address for address in addresses if address]
