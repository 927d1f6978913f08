"""Members may differ in the back end of protobuf."""

import pytest

from raftwire import AdminError, Code
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, Cluster

DENY_OF_NO_TEXT = b"\x42\x03\x0a\x01\x80"


def test_a_string_that_is_not_utf_8_is_refused_alike():
    with Cluster(2, "--state-machine", "kv") as cluster:
        cluster[1].variables["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        cluster.start()
        for node in cluster.nodes.values():
            with node.client(DEADLINE) as client, pytest.raises(AdminError) as refused:
                client.propose(DENY_OF_NO_TEXT)
            assert refused.value.code == Code.REFUSED
        raftctl("verify", node=cluster[1])
