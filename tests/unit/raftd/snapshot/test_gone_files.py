"""A snapshot counts as gone only if no later start can find it."""

from unittest import mock

from raftd.snapshot import files

ID = "7-2-0123456789abcdef"


def test_a_file_is_gone_once_its_removal_is_durable(tmp_path):
    store, path = files.SnapshotStore(tmp_path), tmp_path / f"{ID}{'0' * 48}{files.SUFFIX}"
    path.touch()
    assert not store.confirm_gone(ID)
    files.keep_as_former(path)
    with mock.patch.object(files, "sync_dir", side_effect=OSError):
        assert not store.confirm_gone(ID)
    assert store.confirm_gone(ID)


def test_a_folder_that_cannot_be_listed_may_have_the_file(tmp_path):
    store = files.SnapshotStore(tmp_path / "snapshots")
    store.directory.rmdir()
    assert not store.confirm_gone(ID)
