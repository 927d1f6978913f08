"""Checks of forwarded proposals, as an invalid entry would stop every member."""

from __future__ import annotations

import pytest

from raftd.consensus.validate import valid_forward
from raftwire.envelope import CONTROL, PROPOSAL, pack_origin
from raftwire.limits import KEY_BYTES_MAX
from raftwire.peer import ControlCommand
from raftwire.proto.peer_pb2 import AdvanceClock

CLOCK = ControlCommand(advance_clock=AdvanceClock(elapsed_ms=1)).SerializeToString()
PLAIN = pack_origin(PROPOSAL, 2, 7, 1)
ORDER = pack_origin(CONTROL, 2, 7, 1)


@pytest.mark.parametrize(
    ("context", "data"),
    [
        (PLAIN, b""),
        (PLAIN, b"\xff" * 100),
        (pack_origin(PROPOSAL, 2, 7, 1, "key"), b"x"),
        (pack_origin(PROPOSAL, 2, 7, 1, "é" * (KEY_BYTES_MAX // 2)), b"x"),
        (ORDER, CLOCK),
    ],
)
def test_valid_entries_are_accepted(context: bytes, data: bytes) -> None:
    assert valid_forward(context, data, 2)


@pytest.mark.parametrize(
    ("context", "data"),
    [
        (b"", b"only a leader proposes an entry without an origin"),
        (PLAIN[:-1], b"x"),
        (pack_origin(PROPOSAL, 3, 7, 1), b"another member's"),
        (b"\x00" + PLAIN[1:], b"unknown kind"),
        (b"\x03" + PLAIN[1:], b"unknown kind"),
        (b"\x03" + PLAIN[1:] + b"key", b"unknown kind"),
        (PLAIN + b"\xff\xfe", b"a key that is not UTF-8"),
        (PLAIN + b"k" * (KEY_BYTES_MAX + 1), b"a key that is too long"),
        (ORDER + b"key", CLOCK),
        (ORDER, b""),
        (ORDER, b"\xff\xff\xff"),
        (ORDER, b"\xfa\x06\x00"),
    ],
)
def test_invalid_entries_are_refused(context: bytes, data: bytes) -> None:
    assert not valid_forward(context, data, 2)
