"""A repeated recovery lists the snapshots that an earlier attempt has renamed."""

from unittest import mock

import pytest

from raftd.snapshot import files
from tests.releases.fixtures import unpack


def test_every_attempt_lists_all_files(tmp_path):
    unpack("322f611", "kv", tmp_path)
    data_dir = tmp_path / "1"
    first, second = files.files_in(data_dir)
    cluster_id = files.load(first).header.cluster_id
    with mock.patch.object(files, "sync_dir", side_effect=SystemExit), pytest.raises(SystemExit):
        files.set_aside_all(data_dir, cluster_id)
    for _ in range(2):
        kept = files.set_aside_all(data_dir, cluster_id)
        assert list(map(str, kept)) == [f"{first}.former", f"{second}.former"]
    assert not files.set_aside_all(data_dir, bytes(16))
