"""``raftctl verify`` names a member to repair only if independent witnesses outvote it."""

import pytest

from raftd.service.handlers.soundness import compare_hashes
from raftd.storage.standing import ANY_MEMBER
from raftwire.admin import Response
from raftwire.proto.admin_pb2 import VerifyRow

NO_MAJORITY = "no majority of them agrees; equal among themselves:"


@pytest.mark.parametrize(
    ("hashes", "voters", "copies", "words"),
    [
        ("aab", 3, {}, "on node 3: raftctl repair"),
        ("abb", 3, {}, "on node 1: raftctl repair"),
        ("abc", 3, {}, f"{NO_MAJORITY} 1; 2; 3."),
        ("aabb", 4, {}, f"{NO_MAJORITY} 1,2; 3,4."),
        ("abb", 3, {2: [3]}, f"{NO_MAJORITY} 1; 2,3."),
        ("abb", 3, {2: [1]}, "on node 1: raftctl repair"),
        ("abb", 3, {2: [ANY_MEMBER]}, f"{NO_MAJORITY} 1; 2,3."),
        ("aabbb", 3, {}, "on node 3,4,5: raftctl repair"),
        ("ab", 1, {}, f"{NO_MAJORITY} 1; 2."),
        ("ab-", 3, {}, "start node 3, which may decide it"),
    ],
)
def test_differing_members(node, ctl, hashes, voters, copies, words):
    rows = [VerifyRow(id=node_id, hash=one.strip("-")) for node_id, one in enumerate(hashes, 1)]
    sources = {row.id: copies.get(row.id, ()) for row in rows}
    reply = compare_hashes(7, rows, [set(range(1, voters + 1))], sources)
    node.answer("verify", Response(verify=reply))
    ran = ctl("verify")
    said = " ".join(ran.err.split())
    assert (ran.code, words in said) == (9, True), said
    assert ("raftctl repair" in said) == ("raftctl repair" in words)
    assert "member replace" not in said
