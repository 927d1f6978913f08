"""Members may differ in the back end of protobuf."""

from contextlib import suppress

import pytest

from raftwire import AdminError, Code, admin
from raftwire.proto import PARSE_ERRORS
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, Cluster, wait_for

DENY_OF_NO_TEXT = b"\x42\x03\x0a\x01\x80"
PUT = b"\x0a\x06\x0a\x01k\x12\x01v"
PUTS_WITH_A_PADDED_TAG = (b"\x0a\x07\x0a\x01k\x92\x00\x01v", b"\x8a\x00" + PUT[1:])
MALFORMED_PUTS = (
    b"\x0a\x86" + b"\x80" * 8 + b"\x00" + PUT[2:],  # A length of ten bytes.
    PUT + b"\x80\x80\x80\x80\x80\x01\x00",  # A tag of more than 32 bits.
    PUT + b"\xa3\x01\xac\x01",  # A group that ends with another number.
    PUT + b"\xa3\x01" * 1100 + b"\xa4\x01" * 1100,  # Groups inside each other.
)


@pytest.mark.long
def test_a_string_that_is_not_utf_8_is_refused_alike():
    with Cluster(2, "--state-machine", "kv") as cluster:
        cluster[1].variables["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        cluster.start()
        for node in cluster.nodes.values():
            with node.client(DEADLINE) as client, pytest.raises(AdminError) as refused:
                client.propose(DENY_OF_NO_TEXT)
            assert refused.value.code == Code.REFUSED
        raftctl("verify", node=cluster[1])


def test_odd_encodings_are_applied_alike():
    with Cluster(2, "--state-machine", "kv") as cluster:
        cluster[1].variables["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        cluster.start()
        for node in cluster.nodes.values():
            with node.client(DEADLINE) as client:
                for command in PUTS_WITH_A_PADDED_TAG:
                    client.propose(command)
                    assert client.kv.get("k").value == b"v"
                for command in MALFORMED_PUTS:
                    with pytest.raises(AdminError) as refused:
                        client.propose(command)
                    assert refused.value.code == Code.REFUSED
        raftctl("verify", node=cluster[1])


@pytest.mark.long
def test_a_member_change_with_an_odd_unknown_field_stops_no_member():
    with Cluster(2, "--state-machine", "kv") as cluster:
        cluster[2].variables["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        cluster.start()
        call = admin.member_change("add", member=3, addr=cluster.join(3, 1).address)
        with suppress(*PARSE_ERRORS):  # Only the native back end accepts a padded end of a group.
            odd = type(call.request.member_change).FromString(b"\xa3\x01\xa4\x81\x00")
            call.request.member_change.MergeFrom(odd)
        with cluster[1].client(DEADLINE) as client:
            client.transfer_leader(1)
            client.call(call)
        wait_for("the data of node 3", lambda: (status := cluster[3].status()) and status.applied)
        raftctl("verify", node=cluster[1])
