"""The timeout of acquiring a lock, on a clock that the test moves."""

import pytest

from raftwire import AdminError, Code, Outcome
from raftwire._locks import _clock
from raftwire._locks._claim import Claim


def test_no_attempt_begins_after_the_timeout(monkeypatch):
    now = 0.0
    monkeypatch.setattr(_clock, "now", lambda: now)
    steps = Claim("job", b"", ttl=10, request_timeout=5, renewals=3).acquire(1, reached=False)
    next(steps)
    now = 0.95  # A request gives up shortly before its deadline.
    steps.throw(AdminError(Code.CONNECT, "no such socket", details={"socket": "1.sock"}))
    now = 1.0
    with pytest.raises(AdminError, match="no such socket"):
        next(steps)


def test_a_claim_that_may_yet_be_applied_is_reported_as_unknown(monkeypatch):
    now = 0.0
    monkeypatch.setattr(_clock, "now", lambda: now)
    steps = Claim("job", b"", ttl=10, request_timeout=5, renewals=3).acquire(8, reached=True)
    next(steps)
    now = 5.0
    steps.throw(AdminError(Code.TIMEOUT_UNKNOWN, "a leader has taken it"))
    next(steps)
    now = 8.0
    with pytest.raises(AdminError, match="no majority") as caught:
        steps.throw(AdminError(Code.NO_QUORUM, "no majority"))
    assert (caught.value.code, caught.value.outcome) == (Code.TIMEOUT_UNKNOWN, Outcome.UNKNOWN)
