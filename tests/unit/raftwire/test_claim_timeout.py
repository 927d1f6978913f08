"""The timeout of acquiring a lock, on a clock that the test moves."""

import pytest

from raftwire import AdminError, Code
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
