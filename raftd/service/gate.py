"""Authorizes every request of every front end, and denies by default: `Gate.check`.

Local users are authorized by their role alone. For clients of the client port the certificate
counts too: whether it is still accepted, and whether it limits them to a prefix.
"""

from functools import cached_property, lru_cache
from typing import Final, cast

from raftd.config.certificates import Certificate, SecurityError, client_in
from raftd.member import Member
from raftd.service.access import (
    ALLOWED,
    ROLES,
    USERS_MAX,
    Right,
    Role,
    User,
    refusal,
    rule_of,
)
from raftd.service.audit import AuditLog
from raftd.service.budget import Account
from raftd.service.prefix import WITHOUT_DATA, confine
from raftd.state_machine.kv.kinds import KINDS, Allowed
from raftd.state_machine.kv.machine import KvMachine
from raftd.state_machine.kv.parsing import parser
from raftd.storage.cluster_settings import KV_COMMANDS_VERSION
from raftd.telemetry.timing import now_ms
from raftwire.admin import Request
from raftwire.errors import AdminError, Code
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.kv_pb2 import KvCommand, KvCommandV1

_ROLES: Final = {"ro": Role.READER, "rw": Role.WRITER, "admin": Role.ADMINISTRATOR}
"""The role of a user, by the role in its certificate."""

_ADMINISTRATIVE: Final = frozenset(
    {"config", "events", "loglevel", "member_change", "repair", "snapshot_list", "verify"}
)
"""Local readers may ask for these in the forms that change nothing. They show settings and the
audit log, or make the node dial an address, so a client needs the right to administer."""

FOR_DATA: Final = frozenset({"leases", "outcome", "propose", "query", "read_index", "watch"})
"""The client port of a member that may not serve refuses these; see `Availability`."""

_WITHHELD: Final = FOR_DATA | {"campaign", "log_read", "snapshot_create", "snapshot_save"}
"""An outvoted member refuses these. It still reports its status, and can be administered."""

_ADMINISTRATORS: Final = frozenset(role for role in ROLES if Right.ADMINISTER in ROLES[role])

_FOR_ADMINISTRATORS: Final = frozenset(
    name for name, kind in KINDS.items() if kind.allowed is Allowed.ADMINISTRATORS
)

_DECODERS: Final = (parser(KvCommand),)
_DECODERS_VERSION_1: Final = (*_DECODERS, parser(KvCommandV1))

_OPTION_FOR: Final = {Right.WRITE: "--read-write", Right.ADMINISTER: "--admin"}


class Gate:
    """Checks the rights of the users of one node, and logs each refusal."""

    def __init__(self, member: Member, audit: AuditLog) -> None:
        self._member = member
        self._view = member.consensus.cluster
        self._audit = audit
        self._accounts = lru_cache(USERS_MAX)(
            lambda name, role: Account(limited=role == Role.READER)
        )
        member.security.is_denied = lambda client: self._is_denied(client.name, client.serial)

    def client(self, certificate: Certificate | None, host: str) -> User:
        """Return the user of a connection to the client port; AdminError if it is not accepted."""
        material, config = self._member.security.material, self._member.config
        if certificate is None and config.admits_plaintext(host):
            name = "insecure" if config.insecure_clients else f"plaintext:{host}"
            return User(0, 0, Role.WRITER, name)
        if not certificate or material is None:
            raise _unauthenticated("a certificate is needed")
        try:
            named = client_in(certificate, material.name.cluster)
        except SecurityError as error:
            self._audit.refused(User(0, 0, Role.NONE, "(no client name)"), "connect")
            raise _unauthenticated(str(error)) from None
        user = User(
            0, 0, _ROLES[named.role], named.name, named.prefix, named.serial, named.not_after_ms
        )
        self.admit(user)
        return user

    def admit(self, user: User) -> None:
        """Raise AdminError if a client is no longer accepted."""
        if (refused := self.revoked(user)) is not None:
            raise refused

    def revoked(self, user: User) -> AdminError | None:
        """Return why a client is no longer accepted, and log that; None: it is."""
        if (refused := self._revocation(user)) is not None:
            self._audit.refused(user, "connect")
        return refused

    def account(self, user: User) -> Account:
        """Return the budget of a client, which all its connections and protocols share."""
        return self._accounts(user.name, user.role)

    def _revocation(self, user: User) -> AdminError | None:
        if user.not_after_ms and user.not_after_ms <= now_ms():
            return _unauthenticated("the certificate has expired")
        if user.serial and self._is_denied(user.name, user.serial):
            return _unauthenticated("this client was denied (raftctl tls deny)")
        return None

    def check(self, user: User, request: Request, via: int = 0) -> AdminError | None:
        """Return why a request is refused; None: it may be served.

        The request of a client with a prefix is changed in place; see `confine`.

        Args:
            via: The member that has relayed the request; 0: none.
        """
        body = request.WhichOneof("body") or ""
        refused = self._refusal(user, request, body, via != 0)
        if refused is not None:
            self._audit.refused(user, body, via)
        elif self._view.outvoted_at and body in _WITHHELD and not request.snapshot_save.force:
            return self._view.outvoted_error()
        return refused

    def _refusal(self, user: User, request: Request, body: str, relayed: bool) -> AdminError | None:
        always = body in ALLOWED.get((user.role, relayed), ())
        if not user.name:
            return None if always else refusal(request, user.role, relayed=relayed)
        if (refused := self._revocation(user)) is not None:
            return refused
        machine = request.state_machine or self._member.identity.state_machine
        if user.role not in _ADMINISTRATORS:
            if body in _ADMINISTRATIVE:
                return _lacks(user, body, Right.ADMINISTER)
            to_kv = body == "propose" and machine == "kv"
            if to_kv and _administers(request.propose.data, self._member.versions.current):
                return _lacks(user, "tls deny", Right.ADMINISTER)
        if not always:
            rule = rule_of(request)
            if rule is not None and rule.right not in ROLES.get(user.role, ()):
                return _lacks(user, body, rule.right)
            if (refused := refusal(request, user.role, relayed=relayed)) is not None:
                return refused
        if user.prefix:
            try:
                confine(request, user.prefix, machine)
            except AdminError as error:
                return error
            if body not in WITHOUT_DATA:
                return self.prefix_refusal()
        return None

    def prefix_refusal(self) -> AdminError | None:
        """Return an error if the cluster version does not allow certificates with a prefix."""
        # Members of release 0.1b would apply a command without its scope.
        return self._member.versions.refusal(KV_COMMANDS_VERSION, "a certificate with a prefix")

    def own_leases(self, user: User, ids: list[int]) -> list[int]:
        """Return the leases among ``ids`` that a user may see and renew."""
        if not user.prefix:
            return ids
        owners = self._kv.lease_owners
        return [lease for lease in ids if owners.get(lease) == user.prefix]

    @cached_property
    def _kv(self) -> KvMachine:
        return cast(KvMachine, self._member.applier.hosted["kv"].machine)

    def _is_denied(self, name: str, serial: str) -> bool:
        denied = self._kv.denied
        return bool(denied) and (name in denied or not denied.isdisjoint(_spellings(serial)))


@lru_cache(USERS_MAX)
def _spellings(serial: str) -> frozenset[str]:
    """Return a serial number as raftctl, openssl and Vault print it."""
    padded = serial.zfill(len(serial) + len(serial) % 2)
    pairs = [padded[at : at + 2] for at in range(0, len(padded), 2)]
    forms = {serial, padded, ":".join(pairs), "-".join(pairs)}
    return frozenset(forms | {each.upper() for each in forms})


def _administers(data: bytes, cluster_version: int) -> bool:
    """Return whether ``kv`` may read a command as one that only administrators may send.

    Version 1 skips the kinds of command that it does not know, and so can find another one.
    """
    for decode in _DECODERS_VERSION_1 if cluster_version < KV_COMMANDS_VERSION else _DECODERS:
        try:
            if decode(data).WhichOneof("command") in _FOR_ADMINISTRATORS:
                return True
        except PARSE_ERRORS:
            continue
    return False


def _lacks(user: User, what: str, right: Right) -> AdminError:
    hint = "use the admin socket"
    if right in _OPTION_FOR:
        hint = f"use a certificate from raftctl tls issue-client {_OPTION_FOR[right]}, or {hint}"
    return AdminError(
        Code.PERMISSION,
        f"{what} needs the right to {right.value}, which client {user.name!r} does not have",
        hint=hint,
    )


def _unauthenticated(why: str) -> AdminError:
    return AdminError(
        Code.PERMISSION,
        why,
        hint="get a new certificate: raftctl tls issue-client",
        details={"reason": "unauthenticated"},
    )
