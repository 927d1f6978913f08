"""The free space that a receiver requires before it accepts a snapshot."""

from unittest.mock import Mock

from raftd.snapshot.files import SnapshotManifest, SnapshotStore
from raftd.snapshot.receive import Receiver

OFFERED = SnapshotManifest("9-1-" + "a" * 16, 1000, bytes(32))
OUTDATED = SnapshotManifest("5-1-" + "b" * 16, 1000, bytes(32))


def refusal(files, free):
    node, replica = Mock(), Mock()
    node.config.min_free_disk = 100
    replica.store.kv.free_bytes.return_value = free
    return Receiver(node, replica, files, Mock(), Mock())._admit(Mock(), OFFERED)


def test_a_new_snapshot_needs_twice_its_size(tmp_path):
    assert "2100 bytes" in refusal(SnapshotStore(tmp_path), 2099)
    assert not refusal(SnapshotStore(tmp_path), 2100)


def test_a_partial_download_does_not_block_the_next_attempt(tmp_path):
    """It is either resumed or deleted, so its bytes are not needed a second time."""
    for partial in (OFFERED, OUTDATED):
        files = SnapshotStore(tmp_path / partial.id)
        receiver = files.receive(partial)
        receiver.write(0, bytes(900))
        receiver.stream.close()
        assert refusal(files, 1199)
        assert not refusal(files, 1200)
