"""Why ``kv`` refuses a command or a query. Clients get the code as ``details["reason"]``."""

import enum
import re
from typing import Final

from raftd.state_machine.interface import CommandRefused


class Reason(enum.StrEnum):
    """The codes of refusals. They are replicated with the results: never rename one."""

    #: The request is malformed, such as a key that is empty or too long; the message says how.
    INVALID = "invalid"
    #: A put should keep the value or the lease of a key that does not exist.
    KEY_NOT_FOUND = "key_not_found"
    #: A transaction changes one key twice.
    DUPLICATE_KEY = "duplicate_key"
    #: A transaction has too many commands and comparisons. Split it.
    TOO_MANY_OPERATIONS = "too_many_operations"
    #: The command would read, compare or delete too much. Use smaller ranges.
    TOO_MANY_KEYS = "too_many_keys"
    #: The keys and values that the command would return are too large. Ask for fewer.
    ANSWER_TOO_LARGE = "answer_too_large"
    #: The lease has expired, was revoked, or never existed. Its keys and locks are gone.
    LEASE_NOT_FOUND = "lease_not_found"
    #: A lease with this id exists already.
    LEASE_EXISTS = "lease_exists"
    #: The time to live is 0, or above the limit.
    LEASE_TTL = "lease_ttl"
    #: A former leader wanted to expire a lease that has more time now. The lease stays.
    LEASE_RENEWED = "lease_renewed"
    #: The cluster has as many leases as it allows. Revoke some, or share them.
    TOO_MANY_LEASES = "too_many_leases"
    #: The list of denied clients is full, or the command names too many.
    TOO_MANY_DENIED = "too_many_denied"
    #: The revision is older than the history that is kept. Read the current state.
    COMPACTED = "compacted"
    #: The revision does not exist yet.
    FUTURE_REVISION = "future_revision"


def refused(reason: Reason, text: str) -> CommandRefused:
    """Return a refusal. At cluster version 1 its text is in the digest, and must not change."""
    return CommandRefused(text, reason=reason.value)


_VERSION_1_TEXTS: Final = {
    r"there is no such key": Reason.KEY_NOT_FOUND,
    r"a transaction can change a key only once": Reason.DUPLICATE_KEY,
    r"a transaction has at most": Reason.TOO_MANY_OPERATIONS,
    r"the range holds more than|a transaction reads at most": Reason.TOO_MANY_KEYS,
    r"the previous pairs are too many": Reason.ANSWER_TOO_LARGE,
    r"there is no lease": Reason.LEASE_NOT_FOUND,
    r"lease \d+ exists already": Reason.LEASE_EXISTS,
    r"a lease lasts": Reason.LEASE_TTL,
    r"lease \d+ was given new time": Reason.LEASE_RENEWED,
    r"there are \d+ leases already": Reason.TOO_MANY_LEASES,
    r"at most \d+ clients": Reason.TOO_MANY_DENIED,
    r"changes before revision": Reason.COMPACTED,
    r"the newest revision is": Reason.FUTURE_REVISION,
}


def reason_at_version_1(text: str) -> Reason:
    """Return the code of a refusal that was applied at cluster version 1, which stores none."""
    found = (reason for begin, reason in _VERSION_1_TEXTS.items() if re.match(begin, text))
    return next(found, Reason.INVALID)
