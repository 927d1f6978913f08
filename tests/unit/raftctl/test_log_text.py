"""How `raftctl log` shows the data of entries."""

import pytest

from raftctl.commands.log import _decoded
from raftwire.proto.kv_pb2 import KvCommand, KvDeny, KvLeaseRevoke, KvPut


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (KvCommand(put=KvPut(key=b"k", value=b"v")).SerializeToString(), "put k v"),
        (KvCommand(delete={"key": b"k"}).SerializeToString(), "del k"),
        (KvCommand(cas={"key": b"k", "put": b"v"}).SerializeToString(), "cas k v"),
        (KvCommand(cas={"key": b"k", "delete": True}).SerializeToString(), "cas k --delete"),
        # These two begin with a digit and a letter.
        (KvCommand(lease_revoke=KvLeaseRevoke(id=7)).SerializeToString(), "lease 7 revoked"),
        (KvCommand(deny=KvDeny(names=["app"])).SerializeToString(), "deny app"),
        # This text would parse as a command.
        (b"2 " + b"x" * 32, "2 " + "x" * 32),
    ],
)
def test_kv_commands_are_distinguished_from_text(data: bytes, text: str) -> None:
    assert _decoded(data, "auto") == text
