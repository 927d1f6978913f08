"""The options of an embedded node: those of raftd(8), as Python values."""

import os
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from typing import Any, Final, Literal, TypedDict

from raftd.config.daemon_config import DaemonConfig, load
from raftd.config.options import BY_NAME

Path = str | os.PathLike[str]
Duration = float | str | None
"""Seconds, or a text such as ``"100ms"``."""
Size = int | str | None
"""Bytes, or a text such as ``"10GiB"``."""

_DAEMON_ONLY: Final = ("http.", "client.", "log.level", "log.format", "log.file", "runtime.loop")


class NodeOptions(TypedDict, total=False):
    """The keyword options of an embedded node, as a `TypedDict`.

    They are the options of raftd(8) with ``_`` for ``-``, except those for logging, the event loop,
    the web pages and the client port. A duration is a number of seconds or a text such as
    ``"100ms"``, and a size a number of bytes or a text such as ``"10GiB"``. None stands for the
    default.
    """

    bootstrap: Literal["auto", "new", "join", "never"] | None
    cluster_token: str | None
    listen: str | None
    advertise: str | None
    insecure_peers: bool | None
    tls_cert: Path | None
    tls_key: Path | None
    tls_ca: Path | None
    tls_crl: Path | None
    tls_optional: bool | None
    tls_reload: Duration
    admin_mode: int | str | None
    admin_group: str | None
    admin_readonly_group: str | None
    heartbeat: Duration
    election_timeout: Duration
    pre_vote: bool | None
    check_quorum: bool | None
    max_size_per_msg: Size
    max_inflight_msgs: int | None
    max_inflight_bytes: Size
    max_uncommitted_size: Size
    max_committed_size: Size
    read_mode: Literal["readindex", "lease"] | None
    fsync: Literal["always", "unsafe-never"] | None
    quota: Size
    min_free_disk: Size
    compact_entries: int | None
    compact_trailing: int | None
    compact_trailing_bytes: Size
    snapshot_entries: int | None
    snapshot_bytes: Size
    snapshot_keep: int | None
    snapshot_rate: Size
    max_entry_bytes: Size
    max_pending: int | None
    max_pending_bytes: Size
    max_apply_lag: int | None
    max_clients: int | None
    dedup_entries: int | None
    dedup_ttl: Duration
    history_entries: int | None
    history_bytes: Size
    history_age: Duration
    max_cluster_version: int | None
    shutdown_timeout: Duration
    transfer_on_stop: bool | None
    joint_warn_after: Duration
    slow_fsync: Duration
    slow_apply: Duration


def config_of(
    node_id: int,
    peers: Mapping[int, str] | None,
    data_dir: Path,
    state_machine: str,
    join: Iterable[str],
    admin_socket: Path | None,
    options: Mapping[str, Any],
) -> DaemonConfig:
    """Return the settings of a node.

    Raises:
        TypeError: There is no such option.
        ConfigError: A value cannot be used.
    """
    given = {
        "node_id": node_id,
        "data_dir": os.fspath(data_dir),
        "state_machine": state_machine,
        **{name: _as_text(name, value) for name, value in options.items() if value is not None},
    }
    if peers:
        given["peers"] = {str(member): address for member, address in peers.items()}
    if join:
        given["join"] = join if isinstance(join, str) else list(join)
    if admin_socket is not None:
        given["admin_socket"] = os.fspath(admin_socket)
    return load(given, {})


def is_for_embedded_nodes(name: str) -> bool:
    return name in BY_NAME and not BY_NAME[name].key.startswith(_DAEMON_ONLY)


def _as_text(name: str, value: Any) -> Any:
    """Return an option's value as in a configuration file; a number of seconds gets its unit."""
    if not is_for_embedded_nodes(name):
        similar = get_close_matches(name, NodeOptions.__annotations__, 1)
        advice = f"did you mean {similar[0]}?" if similar else "raftd.NodeOptions lists them"
        raise TypeError(f"Node has no option {name!r}; {advice}")
    if BY_NAME[name].kind.metavar == "DURATION" and isinstance(value, (int, float)):
        return f"{value:.6f}s"
    return os.fspath(value) if isinstance(value, os.PathLike) else value
