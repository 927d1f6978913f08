"""Ranges against a prefix, and the rights of a request that is relayed."""

import itertools

import pytest

from raftd.service.access import ROLES, User, relay_of, user_of
from raftd.service.prefix import confine, is_within
from raftwire import AdminError, kv
from raftwire.proto.admin_pb2 import Request
from raftwire.proto.peer_pb2 import Relay


def words(longest):
    return [
        bytes(each)
        for length in range(longest + 1)
        for each in itertools.product((0, 1, 2, 255), repeat=length)
    ]


def test_a_range_is_within_a_prefix_exactly_if_all_its_keys_are():
    keys = words(3)
    for prefix, key, end in itertools.product(words(2)[1:], words(2), words(2)):
        inside = [k for k in keys if key <= k and (end == b"\0" or k < end)] if end else [key]
        if inside:
            expected = all(each.startswith(prefix) for each in inside)
            # Between two of these bytes lie others, so the sample can only prove a refusal right.
            assert is_within(prefix, key, end) <= expected, (prefix, key, end)
            if expected and b"\2" not in prefix:
                assert is_within(prefix, key, end), (prefix, key, end)


def proposal(data, key=""):
    return Request(propose={"data": data, "key": key})


def test_confining_twice_changes_nothing_more():
    request = proposal(kv.put("a/1", "x"), "k" * 256)
    confine(request, b"a/", "kv")
    once = request.SerializeToString()
    confine(request, b"a/", "kv")
    assert request.SerializeToString() == once


def test_the_idempotency_key_of_another_prefix_cannot_be_named():
    theirs = proposal(kv.put("b/1", ""), "k")
    confine(theirs, b"b/", "kv")
    mine = proposal(kv.put("a/1", ""), theirs.propose.key)
    confine(mine, b"a/", "kv")
    assert mine.propose.key != theirs.propose.key


@pytest.mark.parametrize(
    "data",
    [
        kv.put("a/1", "") + b"\xa0\x06\x01",  # A field that a later release may give a meaning.
        kv.put("a/1", "") + kv.delete("b/", prefix=True),  # The last of a oneof counts.
        kv.txn([], [kv.deny(["x"])]),
        kv.txn([], [kv.lease_revoke(1)]),
        kv.txn([], [b""]),
        kv.look("a/1"),
        b"",
        b"\x1a\x06\x0a\x02b/\x18\x01",  # Release 0.1a's delete of the prefix b/.
        b"\x1a\x06\x0a\x01a\x12\x01c",  # And of the range from a to c.
    ],
)
def test_requests_that_cannot_be_checked_are_refused(data):
    with pytest.raises(AdminError, match="PERMISSION"):
        confine(proposal(data), b"a/", "kv")


def test_a_relayed_request_keeps_its_prefix_in_a_role_that_release_0_1_refuses():
    user = User(0, 0, "write", "app", b"a/\xff")
    relay = relay_of(user, Request(id=1))
    assert user_of(relay) == user
    assert relay.role not in ROLES
    assert relay_of(User(0, 0, "write", "app"), Request(id=1)).role == "write"


@pytest.mark.parametrize("role", ["write+prefix=", "write+prefix=zz", "write+prefix"])
def test_a_malformed_role_has_no_rights(role):
    assert user_of(Relay(role=role, name="app")).role not in ROLES
