"""The table of a node's settings: each one's type, TOML key, value kind, default and help.

The flags, environment variables, file keys, ``--print-config``, ``--sample-config``, the manual and
the completions are all derived from it. Durations are in seconds, sizes in bytes, and addresses are
``host:port``.
"""

import ipaddress
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftd.config import values
from raftwire.values import join_address, split_address

TICKS_PER_HEARTBEAT: Final = 4
"""With four ticks per heartbeat, the randomized election timeout has 40 values instead of 10."""


class Kind(NamedTuple):
    """How an option's values are parsed (raising ValueError), displayed, and named in help."""

    parse: Callable[[Any], Any]
    show: Callable[[Any], Any]
    metavar: str


_ID: Final = Kind(values.node_id, int, "N")
_COUNT: Final = Kind(values.count, int, "N")
_SIZE: Final = Kind(values.size, values.size_text, "SIZE")
_DURATION: Final = Kind(values.duration, values.seconds_text, "DURATION")
_INTERVAL: Final = Kind(values.duration_or_zero, values.seconds_text, "DURATION")
_ADDRESS: Final = Kind(values.address, str, "ADDR")
_LISTEN: Final = Kind(values.listen_address, str, "ADDR")
_LISTEN_HTTP: Final = Kind(values.http_address, str, "ADDR")
_ADDRESSES: Final = Kind(values.addresses, list, "ADDR,...")
_PEERS: Final = Kind(values.peers, values.peers_table, "ID=ADDR,...")
_SWITCH: Final = Kind(values.switch, bool, "")
_FILE: Final = Kind(values.path, str, "FILE")
_NAME: Final = Kind(values.text, str, "NAME")
_GROUP: Final = Kind(values.text, str, "GROUP")
_MODE: Final = Kind(values.mode, "{:04o}".format, "OCTAL")


def _one_of(metavar: str, *words: str, **synonyms: str) -> Kind:
    return Kind(values.choice(*words, **synonyms), str, metavar)


@dataclass(frozen=True, slots=True)
class Option:
    name: str  # The field of ``DaemonConfig``; with dashes it is also the default flag.
    key: str  # ``section.key`` in the TOML file.
    kind: Kind
    # None if the default depends on other options, or if there is none.
    default: Any
    help: str
    flag: str  # The flag without its leading dashes, if it differs from the name.
    repeatable: bool  # Whether the flag may be given more than once.
    reload: bool  # Whether a running daemon adopts a new value on SIGHUP.

    @property
    def switch(self) -> bool:
        """Whether the flag takes no value, and has a ``--no-`` form."""
        return self.kind is _SWITCH

    @property
    def flag_name(self) -> str:
        return self.flag or self.name.replace("_", "-")

    @property
    def env_name(self) -> str:
        return "RAFTD_" + self.flag_name.replace("-", "_").upper()

    @property
    def section(self) -> str:
        return self.key.partition(".")[0]

    def shown(self, value: Any) -> Any:
        """Return a value as it would be written in the file; None if unset."""
        return None if value is None else self.kind.show(value)


def _option(
    key: str,
    kind: Kind,
    default: Any,
    help: str,
    *,
    flag: str = "",
    repeatable: bool = False,
    reload: bool = False,
) -> Any:
    """Describe a field of `DaemonConfig`; see `Option`."""
    return field(metadata={"option": (key, kind, default, help, flag, repeatable, reload)})


class Adopted(NamedTuple):
    """The result of a reload, as TOML keys."""

    changed: list[str]  # Now in effect.
    needs_restart: list[str]  # Changed in the file, but only read at start.


@dataclass(slots=True)
class DaemonConfig:
    """A node's settings. All its components share this object; only `adopt` changes it."""

    origins: Mapping[str, str]
    """Where each option's value came from: ``flag``, ``env NAME``, ``file PATH``, ``default``."""
    read_again: Callable[[], "DaemonConfig"]
    """Reloads the file, with the same flags and environment as at the start."""

    node_id: int = _option(
        "node.id",
        _ID,
        None,
        "This node's id, from 1. The id of a removed node must never be used again.",
        flag="id",
    )
    data_dir: Path = _option(
        "node.data_dir",
        Kind(values.path, str, "DIR"),
        None,
        "Where the node keeps its data. Default: ./raftd-<id>.",
    )
    peers: Mapping[int, str] = _option(
        "cluster.peers",
        _PEERS,
        {},
        "The first voters of the cluster: 1=host:port,2=host:port,...; @FILE reads them from a "
        "file.",
        repeatable=True,
    )
    join: tuple[str, ...] = _option(
        "cluster.join",
        _ADDRESSES,
        (),
        "Start as a new node that waits to be added: addresses of members that it announces "
        "itself to.",
        repeatable=True,
    )
    bootstrap: str = _option(
        "cluster.bootstrap",
        _one_of("MODE", "auto", "new", "join", "never"),
        "auto",
        "What to do with an empty data directory. auto: use --peers and start when all of them "
        "have met, or --join. new: use --peers without waiting for all. join: use --join. "
        "never: do not start.",
        reload=True,
    )
    cluster_token: str = _option(
        "cluster.token",
        Kind(values.text, str, "TEXT"),
        "",
        "Distinguishes clusters with the same first peers; part of the cluster id. With TLS it "
        "must be the cluster name in the certificates.",
    )
    state_machine: str = _option(
        "cluster.state_machine",
        _NAME,
        "log",
        "The state machine for proposals that name none: log, kv, or the name of a plug-in. It "
        "cannot be changed later. log and kv are always available.",
    )
    listen: str = _option(
        "listen.peer",
        _LISTEN,
        None,
        "Address on which the node listens for peers. Default: its own entry in --peers.",
    )
    advertise: str = _option(
        "listen.advertise",
        _ADDRESS,
        None,
        "Address at which peers reach this node. Default: its own entry in --peers, else --listen.",
    )
    insecure_peers: bool = _option(
        "listen.insecure_peers",
        _SWITCH,
        False,
        "Allow unencrypted peer traffic outside the loopback interface.",
    )
    tls_cert: Path | None = _option(
        "tls.cert",
        _FILE,
        None,
        "This node's certificate (PEM), with its name as SAN URI raftd://CLUSTER/ID. With "
        "--tls-key and --tls-ca, all peer traffic uses mutual TLS 1.3. `raftctl tls issue` "
        "makes one.",
        reload=True,
    )
    tls_key: Path | None = _option(
        "tls.key",
        _FILE,
        None,
        "The private key of --tls-cert (PEM, no passphrase). It must not be world-readable.",
        reload=True,
    )
    tls_ca: Path | None = _option(
        "tls.ca",
        _FILE,
        None,
        "Certificates (PEM) of the CAs that peers' certificates may come from.",
        reload=True,
    )
    tls_crl: Path | None = _option(
        "tls.crl",
        _FILE,
        None,
        "Certificate revocation lists (PEM), a current one of each CA.",
        reload=True,
    )
    tls_optional: bool = _option(
        "tls.optional",
        _SWITCH,
        False,
        "Use TLS with the members that have it, and plain connections with the others, as "
        "--insecure-peers does. Only for the time in which a running cluster moves to TLS.",
        reload=True,
    )
    tls_reload: float = _option(
        "tls.reload_interval",
        _INTERVAL,
        60.0,
        "How often to check whether the TLS files have changed; 0s: only on SIGHUP.",
        reload=True,
    )
    admin_socket: Path = _option(
        "admin.socket",
        Kind(values.path, str, "PATH"),
        None,
        "Unix socket for raftctl. Default: <run dir>/<id>.sock.",
    )
    admin_mode: int = _option(
        "admin.mode",
        _MODE,
        0o600,
        "File mode of the admin socket. 0600 admits only the node's own user and root.",
    )
    admin_group: str | None = _option(
        "admin.group",
        _GROUP,
        None,
        "Members of this group may do everything over the admin socket. Needs a mode such as 0660.",
    )
    admin_readonly_group: str | None = _option(
        "admin.readonly_group",
        _GROUP,
        None,
        "Members of this group may read over the admin socket. Needs a mode such as 0666.",
    )
    metrics_listen: str | None = _option(
        "http.listen",
        _LISTEN_HTTP,
        None,
        "Address for /metrics, /livez, /readyz and a live page of the cluster, over HTTP. "
        "Default: none.",
    )
    client_listen: str | None = _option(
        "client.listen",
        _LISTEN_HTTP,
        None,
        "Address for clients on other hosts: raftctl, raftwire and clients of etcd. It uses mutual "
        "TLS, with --tls-cert and --client-ca, or serves --plaintext-clients. Default: none.",
    )
    client_advertise: str | None = _option(
        "client.advertise",
        Kind(values.url, str, "URL"),
        None,
        "URL at which clients reach this node; they learn it from any member. Default: "
        "--client-listen, with the host of --advertise if that listens on all interfaces.",
    )
    client_ca: Path | None = _option(
        "client.ca",
        _FILE,
        None,
        "Certificate (PEM) of the CA of clients' certificates. `raftctl tls issue-client` makes "
        "both.",
    )
    client_tls_min_version: str = _option(
        "client.tls_min_version",
        Kind(values.tls_version, str, "VERSION"),
        "1.3",
        "The oldest version of TLS that clients may use: 1.3 or 1.2. Members always use 1.3.",
    )
    plaintext_clients: tuple[values.Network, ...] = _option(
        "client.plaintext_networks",
        Kind(values.networks, values.networks_text, "NETWORK,..."),
        (),
        "Networks, such as 10.0.0.0/24, whose hosts may use --client-listen without TLS. They may "
        "read and write all data, but never administer. Default: none.",
        repeatable=True,
    )
    insecure_clients: bool = _option(
        "client.insecure",
        _SWITCH,
        False,
        "Serve --client-listen without TLS: every process on this host may read and write. Only "
        "on the loopback interface.",
    )
    heartbeat: float = _option(
        "raft.heartbeat", _DURATION, 0.1, "Time between two heartbeats of a leader."
    )
    election_timeout: float = _option(
        "raft.election_timeout",
        _DURATION,
        1.0,
        "A follower starts an election if it hears from no leader for a random time between "
        "this and twice this.",
    )
    pre_vote: bool = _option(
        "raft.pre_vote",
        _SWITCH,
        True,
        "Hold a pre-vote before each election, so that a reconnecting node does not cause one.",
    )
    check_quorum: bool = _option(
        "raft.check_quorum",
        _SWITCH,
        True,
        "A leader that does not hear from a majority steps down.",
    )
    max_size_per_msg: int = _option(
        "raft.max_size_per_msg", _SIZE, 2**20, "Maximum bytes of entries in one append message."
    )
    max_inflight_msgs: int = _option(
        "raft.max_inflight_msgs",
        _COUNT,
        256,
        "Maximum number of unacknowledged append messages to one follower.",
    )
    max_inflight_bytes: int = _option(
        "raft.max_inflight_bytes",
        _SIZE,
        64 * 2**20,
        "Maximum bytes of unacknowledged entries to one follower.",
    )
    max_uncommitted_size: int = _option(
        "raft.max_uncommitted_size",
        _SIZE,
        64 * 2**20,
        "Maximum bytes of uncommitted proposals on a leader.",
    )
    max_committed_size: int = _option(
        "raft.max_committed_size",
        _SIZE,
        4 * 2**20,
        "Maximum bytes of entries applied in one batch.",
    )
    read_mode: str = _option(
        "raft.read_mode",
        _one_of("MODE", "readindex", "lease"),
        "readindex",
        "How a leader confirms linearizable reads. readindex asks a majority. lease relies on "
        "recent heartbeats, and on clocks that run at nearly the same speed. Only members in "
        "this mode give a read lease.",
    )
    fsync: str = _option(
        "storage.fsync",
        _one_of("MODE", "always", "unsafe-never"),
        "always",
        "Whether writes are durable before they are acknowledged. unsafe-never loses data when "
        "the power fails.",
    )
    quota: int = _option(
        "storage.quota_bytes",
        _SIZE,
        0,
        "Refuse proposals (QUOTA) while the data is larger than this; 0: no limit. They are "
        "accepted again below nine tenths of it. Snapshots and saved states do not count.",
        reload=True,
    )
    min_free_disk: int = _option(
        "storage.min_free_bytes",
        _SIZE,
        64 * 2**20,
        "Refuse proposals (QUOTA) while the file system has less free space than this; 0: no "
        "limit.",
        reload=True,
    )
    compact_entries: int = _option(
        "storage.compact_entries",
        _COUNT,
        5_000,
        "Number of entries that are dropped from the log at a time; 0: never compact the log.",
        reload=True,
    )
    compact_trailing: int = _option(
        "storage.compact_trailing",
        _COUNT,
        50_000,
        "Number of applied entries that stay in the log, for slow followers and for readers.",
        reload=True,
    )
    compact_trailing_bytes: int = _option(
        "storage.compact_trailing_bytes",
        _SIZE,
        256 * 2**20,
        "Limit on the total size of the applied entries that stay in the log.",
        reload=True,
    )
    snapshot_entries: int = _option(
        "snapshot.entries",
        _COUNT,
        0,
        "Take a snapshot every this many applied entries; 0: only when a follower needs one.",
        reload=True,
    )
    snapshot_bytes: int = _option(
        "snapshot.bytes",
        _SIZE,
        0,
        "Take a snapshot every this many bytes written to the log and the state; 0: never.",
        reload=True,
    )
    snapshot_keep: int = _option(
        "snapshot.keep",
        _COUNT,
        2,
        "Number of snapshots that are kept on disk, at least 1.",
        reload=True,
    )
    snapshot_rate: int = _option(
        "snapshot.rate_bytes_per_s",
        _SIZE,
        0,
        "Bytes per second at which a snapshot is sent to one follower; 0: no limit.",
        reload=True,
    )
    max_entry_bytes: int = _option(
        "limits.max_entry_bytes", _SIZE, 2 * 2**20, "Maximum size of a proposal.", reload=True
    )
    max_pending: int = _option(
        "limits.max_pending",
        _COUNT,
        10_000,
        "Maximum number of unanswered proposals from this node's clients.",
        reload=True,
    )
    max_pending_bytes: int = _option(
        "limits.max_pending_bytes",
        _SIZE,
        64 * 2**20,
        "Maximum bytes of proposals that wait for a leader.",
        reload=True,
    )
    max_apply_lag: int = _option(
        "limits.max_apply_lag",
        _COUNT,
        50_000,
        "Refuse proposals (OVERLOADED) while more committed entries than this are not applied "
        "yet; 0: no limit.",
        reload=True,
    )
    max_clients: int = _option(
        "limits.max_clients",
        _COUNT,
        4096,
        "Maximum number of connections to the admin socket and the client port, in all protocols.",
        reload=True,
    )
    dedup_entries: int = _option(
        "limits.dedup_entries",
        _COUNT,
        100_000,
        "Number of idempotency keys that the cluster remembers. Keys under five minutes old are "
        "kept beyond it. A cluster-wide setting: the leader's value applies to every member.",
        reload=True,
    )
    dedup_ttl: float = _option(
        "limits.dedup_ttl",
        _INTERVAL,
        24 * 3600.0,
        "How long the cluster remembers an idempotency key; 0s: no limit in time. Cluster-wide.",
        reload=True,
    )
    history_entries: int = _option(
        "history.entries",
        _COUNT,
        100_000,
        "Number of applied entries (state machine log) or changes (kv) that the cluster keeps "
        "for readers; 0: no limit. Cluster-wide.",
        reload=True,
    )
    history_bytes: int = _option(
        "history.bytes",
        _SIZE,
        256 * 2**20,
        "Bytes of history that the cluster keeps; 0: no limit. Cluster-wide.",
        reload=True,
    )
    history_age: float = _option(
        "history.age",
        _INTERVAL,
        0.0,
        "How long the cluster keeps history; 0s: no limit. Cluster-wide.",
        reload=True,
    )
    max_cluster_version: int = _option(
        "upgrade.max_cluster_version",
        _COUNT,
        0,
        "Keep the cluster version at or below this, so that an upgrade can be rolled back; 0: no "
        "limit. The cluster version never decreases.",
        reload=True,
    )
    shutdown_timeout: float = _option(
        "shutdown.timeout", _DURATION, 10.0, "Time limit for a graceful shutdown.", reload=True
    )
    transfer_on_stop: bool = _option(
        "shutdown.transfer_leader",
        _SWITCH,
        True,
        "Transfer leadership to another member before stopping.",
        reload=True,
    )
    joint_warn_after: float = _option(
        "membership.joint_warn_after",
        _INTERVAL,
        60.0,
        "Warn if a membership change is not finished after this time; 0s: never.",
        reload=True,
    )
    log_level: str = _option(
        "log.level",
        _one_of("LEVEL", "debug", "info", "warning", "error", warn="warning"),
        "info",
        "Minimum severity of logged messages: debug, info, warning or error. The records of "
        "who changed something need info.",
        reload=True,
    )
    log_format: str = _option(
        "log.format",
        _one_of("FORMAT", "auto", "console", "json", text="console"),
        "auto",
        "auto: console on a terminal, else json.",
    )
    log_file: Path | None = _option(
        "log.file",
        _FILE,
        None,
        "Log to this file instead of standard error. It is opened again on SIGHUP.",
        reload=True,
    )
    slow_fsync: float = _option(
        "log.slow_fsync",
        _INTERVAL,
        0.1,
        "Warn if making writes durable takes longer than this; 0s: never.",
        reload=True,
    )
    slow_apply: float = _option(
        "log.slow_apply",
        _INTERVAL,
        0.1,
        "Warn if writing and applying a batch takes longer than this; 0s: never.",
        reload=True,
    )
    loop: str = _option(
        "runtime.loop",
        _one_of("LOOP", "auto", "asyncio", "uvloop"),
        "auto",
        "Event loop: asyncio or uvloop. auto: uvloop if it is installed.",
    )

    file: Path | None = None
    """The settings file, if there is one."""
    warnings: tuple[str, ...] = ()
    """Warnings about settings that are valid but have no effect, or a surprising one."""

    @property
    def tick_interval(self) -> float:
        """The length of one Raft tick in seconds."""
        return self.heartbeat / TICKS_PER_HEARTBEAT

    @property
    def election_ticks(self) -> int:
        """The election timeout in ticks."""
        return max(TICKS_PER_HEARTBEAT + 1, round(self.election_timeout / self.tick_interval))

    @property
    def tls(self) -> bool:
        """Whether peer traffic is encrypted."""
        return self.tls_cert is not None

    @property
    def client_url(self) -> str:
        """The URL for clients on other hosts; empty if there is no client port."""
        if self.client_listen is None:
            return ""
        if self.client_advertise is not None:
            return self.client_advertise
        host, port = split_address(self.client_listen)
        if host in values.ALL_INTERFACES:
            host, _ = split_address(self.advertise)
        scheme = "http" if self.client_ca is None else "https"
        return f"{scheme}://{join_address(host, port)}"

    def admits_plaintext(self, host: str) -> bool:
        """Return whether a client at this IP address may use the client port without TLS."""
        if self.insecure_clients:
            return True  # The port is on the loopback interface.
        if not (self.plaintext_clients and host):
            return False
        address = ipaddress.ip_address(host)
        return any(address in network for network in self.plaintext_clients)

    def shown(self) -> dict[str, dict[str, Any]]:
        """Return {section: {key: value as it would be written in the file}}."""
        sections: dict[str, dict[str, Any]] = {}
        for option in OPTIONS:
            section, _, key = option.key.partition(".")
            sections.setdefault(section, {})[key] = option.shown(getattr(self, option.name))
        return sections

    def adopt(self, other: "DaemonConfig") -> Adopted:
        """Copy the reloadable settings from ``other``, and return which settings differ."""
        adopted = Adopted([], [])
        origins = dict(self.origins)
        switches_tls = self.tls != other.tls  # The listening sockets keep their protocol.
        for option in OPTIONS:
            new = getattr(other, option.name)
            reloadable = option.reload and not (switches_tls and option.section == "tls")
            if new != getattr(self, option.name):
                (adopted.changed if reloadable else adopted.needs_restart).append(option.key)
            if reloadable:
                setattr(self, option.name, new)
                # Also for an equal value: a leader proposes only settings that are not defaults.
                origins[option.name] = other.origins[option.name]
        self.origins = origins
        return adopted


OPTIONS: Final = tuple(
    Option(each.name, *each.metadata["option"])
    for each in fields(DaemonConfig)
    if "option" in each.metadata
)
BY_NAME: Final = {option.name: option for option in OPTIONS}
BY_KEY: Final = {option.key: option for option in OPTIONS}
BY_ENV: Final = {option.env_name: option for option in OPTIONS}
