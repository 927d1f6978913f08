"""Users, their roles, and the right that each kind of request needs.

`RULES` names every kind of request and the right that it needs; any other kind is refused. A
client of the admin socket gets its rights from its user and groups, as reported by the kernel. A
client of the client port gets them from its certificate; see `raftd.service.gate`. A request
that another member relays has the rights of the client that asked there.
"""

import enum
import grp
import os
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from raftd.config.daemon_config import DaemonConfig
from raftwire.admin import Request
from raftwire.credentials import Credentials
from raftwire.errors import AdminError, Code
from raftwire.peer import Relay

USERS_MAX: Final = 10_000
"""Users that are tracked; beyond this the least recent is dropped. Each new certificate can bring a
new name."""


class Right(enum.Enum):
    """The right that a request needs."""

    READ = "read"
    WRITE = "write"
    ADMINISTER = "administer"


class Role(enum.StrEnum):
    """The role of a user. The values are sent to clients and members, and are logged."""

    ADMINISTRATOR = "rw"
    WRITER = "write"
    READER = "ro"
    NONE = ""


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
    Rule(Right.ADMINISTER, relayed=True, recorded=True): "verify member_change transfer_leader "
    "repair",
    # To save a snapshot is to read all data at once.
    Rule(Right.ADMINISTER, recorded=True): "campaign snapshot_create snapshot_save compact "
    "loglevel reload",
}
RULES: Final = {kind: rule for rule, kinds in _KINDS.items() for kind in kinds.split()}

ROLES: Final[Mapping[Role, frozenset[Right]]] = {
    Role.ADMINISTRATOR: frozenset(Right),
    Role.WRITER: frozenset({Right.READ, Right.WRITE}),
    Role.READER: frozenset({Right.READ}),
}
"""The rights of each role."""

ALLOWED: Final[Mapping[tuple[Role, bool], frozenset[str]]] = {
    (role, relayed): frozenset(
        body for body, rule in RULES.items() if rule.right in rights and relayed <= rule.relayed
    )
    for role, rights in ROLES.items()
    for relayed in (False, True)
}
"""The kinds of request that are allowed whatever they contain, by role and by whether a member has
relayed them. Some others are allowed in certain forms; see `refusal`."""


_LIMITED: Final = "+prefix"
"""A prefix is relayed as part of the role. Release 0.1b would ignore a field of its own, but
refuses a role that it does not know."""


@dataclass(frozen=True, slots=True)
class User:
    """A user and its role: a local process, or a named client of the client port."""

    uid: int
    pid: int
    role: Role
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
    name, limited, digits = relay.role.partition(f"{_LIMITED}=")
    try:
        role, prefix = Role(name), bytes.fromhex(digits)
    except ValueError:
        role, prefix = Role.NONE, b""
    if limited and not (prefix and relay.name):
        role = Role.NONE
    return User(relay.uid, relay.pid, role, relay.name, prefix)


def rule_of(request: Request) -> Rule | None:
    """Return the rule for a request; None: there is no such kind, so it is refused."""
    body = request.WhichOneof("body") or ""
    # In these forms they change nothing.
    if body == "repair" and request.repair.dry_run:
        return _READ
    if (body == "member_change" and request.member_change.dry_run) or (
        body == "verify" and request.verify.index
    ):
        return _RELAYED_READ
    if body == "loglevel" and not request.loglevel.level:
        return _READ
    if body == "leases" and not request.leases.renew:
        return _RELAYED_READ
    return RULES.get(body)


def refusal(request: Request, role: Role, *, relayed: bool = False) -> AdminError | None:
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


def is_owner(uid: int) -> bool:
    """Return whether a user is root or runs this daemon."""
    return uid in (0, os.geteuid())


def role_of(credentials: Credentials, config: DaemonConfig) -> Role:
    """Return the role of a local process."""
    if is_owner(credentials.uid):
        return Role.ADMINISTRATOR
    if config.admin_group is None and config.admin_readonly_group is None:
        # Where the system reports no credentials, the socket's mode has admitted the client.
        return Role.ADMINISTRATOR if config.admin_mode & 0o077 or credentials.uid < 0 else Role.NONE
    for name, role in (
        (config.admin_group, Role.ADMINISTRATOR),
        (config.admin_readonly_group, Role.READER),
    ):
        if name is not None and group_id(name) in credentials.groups:
            return role
    return Role.NONE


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
