"""Users, their roles, the right that each kind of request needs, and the audit log.

`RULES` names every kind of request and the right that it needs; any other kind is refused. A
client of the admin socket gets its rights from its user and groups, as reported by the kernel. A
client of the client port gets them from its certificate; see `raftd.service.authorize`. A request
that another member relays has the rights of the client that asked there.
"""

import enum
import grp
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from google.protobuf.message import Message

from raftd.config.daemon_config import DaemonConfig
from raftd.telemetry.logger import Log
from raftwire.admin import Request
from raftwire.credentials import Credentials
from raftwire.errors import AdminError, Code
from raftwire.peer import Relay

_REFUSALS_SECONDS: Final = 60.0
_WRITES_PER_SECOND: Final = 10
"""Writes of a remote client that are logged individually; further ones are only counted."""

USERS_MAX: Final = 10_000
"""Users that are tracked; beyond this the least recent is dropped. Each new certificate can bring a
new name."""


class Right(enum.Enum):
    """The right that a request needs."""

    READ = "read"
    WRITE = "write"
    ADMINISTER = "administer"


class Rule(NamedTuple):
    """The right that a kind of request needs, and whether it is relayed and logged."""

    right: Right
    relayed: bool = False
    recorded: bool = False


_READ: Final = Rule(Right.READ)
_RELAYED_READ: Final = Rule(Right.READ, relayed=True)

_KINDS: Final[Mapping[Rule, str]] = {
    _READ: "hello cancel query read_index outcome log_read log_stat watch health wait events "
    "metrics member_list snapshot_list config",
    _RELAYED_READ: "status progress member_status",
    Rule(Right.WRITE, relayed=True): "propose leases",
    Rule(Right.ADMINISTER, relayed=True, recorded=True): "verify member_change transfer_leader",
    # To save a snapshot is to read all data at once.
    Rule(Right.ADMINISTER, recorded=True): "campaign snapshot_create snapshot_save compact "
    "loglevel reload",
}
RULES: Final = {kind: rule for rule, kinds in _KINDS.items() for kind in kinds.split()}

ROLES: Final[Mapping[str, frozenset[Right]]] = {
    "rw": frozenset(Right),
    "write": frozenset({Right.READ, Right.WRITE}),
    "ro": frozenset({Right.READ}),
}
"""The rights of each role."""

ALLOWED: Final[Mapping[tuple[str, bool], frozenset[str]]] = {
    (role, relayed): frozenset(
        body for body, rule in RULES.items() if rule.right in rights and relayed <= rule.relayed
    )
    for role, rights in ROLES.items()
    for relayed in (False, True)
}
"""The kinds of request that are allowed whatever they contain, by role and by whether a member has
relayed them. Some others are allowed in certain forms; see `refusal`."""


_LIMITED: Final = "+prefix"
"""A prefix is relayed as part of the role. Release 0.1 would ignore a field of its own, but refuses
a role that it does not know."""


@dataclass(frozen=True, slots=True)
class User:
    """A user and its role: a local process, or a named client of the client port."""

    uid: int
    pid: int
    role: str
    name: str = ""  # Only a client of the client port has one.
    prefix: bytes = b""  # It is limited to keys that start with this; empty: it is not.
    serial: str = ""  # Of its certificate, if it is connected to this node.
    not_after_ms: int = 0  # When that certificate expires; 0: there is none.


def relay_of(user: User, request: Request) -> Relay:
    """Return a request as it is relayed to another member, with the rights of its user."""
    role = f"{user.role}{_LIMITED}={user.prefix.hex()}" if user.prefix else user.role
    data = request.SerializeToString()
    return Relay(request=data, uid=user.uid, pid=user.pid, role=role, name=user.name)


def user_of(relay: Relay) -> User:
    """Return the user of a relayed request; one without rights if its role is malformed."""
    role, limited, digits = relay.role.partition(f"{_LIMITED}=")
    try:
        prefix = bytes.fromhex(digits)
    except ValueError:
        prefix = b""
    if limited and not (prefix and relay.name):
        role = ""
    return User(relay.uid, relay.pid, role, relay.name, prefix)


def always_allowed(user: User) -> frozenset[str]:
    """Return the kinds of request that need no further check for a user."""
    return frozenset() if user.name else ALLOWED.get((user.role, False), frozenset())


def rule_of(request: Request) -> Rule | None:
    """Return the rule for a request; None: there is no such kind, so it is refused."""
    body = request.WhichOneof("body") or ""
    # In these forms they change nothing.
    if (body == "member_change" and request.member_change.dry_run) or (
        body == "verify" and request.verify.index
    ):
        return _RELAYED_READ
    if body == "loglevel" and not request.loglevel.level:
        return _READ
    if body == "leases" and not request.leases.renew:
        return _RELAYED_READ
    return RULES.get(body)


def refusal(request: Request, role: str, *, relayed: bool = False) -> AdminError | None:
    """Return why a request may not be served; None: it may."""
    body = request.WhichOneof("body")
    rule = rule_of(request)
    if rule is None:
        return AdminError(Code.UNSUPPORTED, f"this raftd does not offer {body or 'that'}")
    if relayed and not rule.relayed:
        return AdminError(Code.PERMISSION, f"members do not pass on {body} requests")
    if rule.right not in ROLES.get(role, ()):
        return AdminError(
            Code.PERMISSION,
            f"{body} needs the right to {rule.right.value}; you may only read",
            hint="ask as root, as raftd's own user, or as a member of --admin-group",
        )
    return None


@dataclass(slots=True)
class _Period:
    """When a user's current period ends, and the number of its events so far."""

    ends: float
    events: int = 1


class _Sampler:
    """Lets ``most`` events of each user into the log in a period, and counts the others."""

    def __init__(self, most: int, seconds: float) -> None:
        self._most, self._seconds = most, seconds
        self._periods: dict[tuple[int, str], _Period] = {}  # By user; the oldest is the first.

    def left_out(self, user: User, now: float) -> int | None:
        """Count an event; return how many before it were not logged, or None to skip this one."""
        key = user.uid, user.name
        period = self._periods.get(key)
        if period is not None and now < period.ends:
            period.events += 1
            return None if period.events > self._most else 0
        self._periods.pop(key, None)
        self._periods[key] = _Period(now + self._seconds)
        if len(self._periods) > USERS_MAX:
            del self._periods[next(iter(self._periods))]
        return 0 if period is None else max(0, period.events - self._most)


class AccessLog:
    """Logs who changed something, took all data, or was refused; never a request's values.

    Refusals of one user are logged once a minute, with their number, so that a user without rights
    cannot fill the log.
    """

    def __init__(self, log: Log, now: Callable[[], float]) -> None:
        self._log = log
        self._now = now
        self._refused = _Sampler(1, _REFUSALS_SECONDS)
        self._written = _Sampler(_WRITES_PER_SECOND, 1.0)
        self.refusals = 0

    def done(self, user: User, verb: str, result: str, via: int = 0) -> None:
        """Log a request that was carried out, or failed with the code ``result``."""
        self._log.info("admin request", verb=verb, result=result, **_identity_of(user, via))

    def refused(self, user: User, verb: str, via: int = 0) -> None:
        """Log that a user lacks the right for a request."""
        self.refusals += 1
        left_out = self._refused.left_out(user, self._now())
        if left_out is not None:
            identity = _identity_of(user, via)
            self._log.warning("admin client refused", verb=verb, times=left_out + 1, **identity)

    def client_wrote(self, user: User, **facts: object) -> None:
        """Log a request of a remote client: a few in each second, then only their number."""
        if (write := self.sampled(user)) is not None:
            write(**facts)

    def sampled(self, user: User) -> Callable[..., None] | None:
        """Count a request of a client; return a function that logs its facts, if it is logged."""
        left_out = self._written.left_out(user, self._now())
        if left_out is None:
            return None
        more = {"left_out": left_out} if left_out else {}
        return lambda **facts: self._log.info("client request", client=user.name, **more, **facts)


def logged_keys(operation: Message) -> dict[str, object]:
    """Return the keys of an operation of ``kv`` as the log shows them."""
    if compare := getattr(operation, "compare", ()):
        operation = compare[0]  # A lock or a compare-and-swap is about this key.
    found: dict[str, object] = {
        name: key[:800].decode("utf-8", "backslashreplace")[:200]
        for name in ("key", "range_end")
        if (key := getattr(operation, name, b""))
    }
    return found | ({"prefix": True} if getattr(operation, "prefix", False) else {})


def _identity_of(user: User, via: int) -> dict[str, object]:
    identity: dict[str, object] = {"uid": user.uid, "pid": user.pid}
    if user.name:
        identity = {"client": user.name, "role": user.role, "serial": user.serial}
    return {**identity, **({"via": via} if via else {})}


def is_owner(uid: int) -> bool:
    """Return whether a user is root or runs this daemon."""
    return uid in (0, os.geteuid())


def role_of(credentials: Credentials, config: DaemonConfig) -> str:
    """Return the role of a local process: ``rw``, ``ro``, or none (empty)."""
    if is_owner(credentials.uid):
        return "rw"
    if config.admin_group is None and config.admin_readonly_group is None:
        # Where the system reports no credentials, the socket's mode has admitted the client.
        return "rw" if config.admin_mode & 0o077 or credentials.uid < 0 else ""
    for name, role in ((config.admin_group, "rw"), (config.admin_readonly_group, "ro")):
        if name is not None and group_id(name) in credentials.groups:
            return role
    return ""


def group_id(name: str) -> int | None:
    """Return the number of a group given by name or number; None if there is none."""
    if name.isascii() and name.isdigit():
        return int(name)
    try:
        return _group_named(name)
    except KeyError:
        return None


@lru_cache
def _group_named(name: str) -> int:
    """Look a group up once: the node would stall while a directory server does not answer."""
    return grp.getgrnam(name).gr_gid
