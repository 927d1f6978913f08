"""``raftctl verify`` names a member to replace only if a majority contradicts it."""

import pytest

from raftd.service.handlers.maintenance import compare_hashes
from raftwire.admin import Response
from raftwire.proto.admin_pb2 import VerifyRow


@pytest.mark.parametrize(
    ("hashes", "words"),
    [
        ("aab", "member replace 3"),
        ("abb", "member replace 1"),
        ("abc", "no majority of them agrees; equal among themselves: 1; 2; 3."),
        ("aabb", "no majority of them agrees; equal among themselves: 1,2; 3,4."),
    ],
)
def test_differing_members(node, ctl, hashes, words):
    rows = [VerifyRow(id=node_id, hash=one) for node_id, one in enumerate(hashes, 1)]
    node.answer("verify", Response(verify=compare_hashes(7, rows)))
    ran = ctl("verify")
    assert (ran.code, words in " ".join(ran.err.split())) == (9, True), ran.err
    assert ("member replace" in ran.err) == words.startswith("member replace")
