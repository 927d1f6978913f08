"""A store opens after kills and power cuts amid its flushes, and all readers see what it keeps."""

import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from raftd.storage import wal
from raftd.storage.rocksdb import RocksStore
from raftd.storage.rocksdb_opening import read_manifest
from raftd.storage.wal_verdict import Expected
from tests.torture import store_history
from tests.torture.marks import needs_fuse
from tests.torture.power import ForgetfulDisk
from tests.torture.store_history import MANIFEST_SIZES, open_store, writes_in


@pytest.fixture
def disk(tmp_path):
    with closing(ForgetfulDisk(tmp_path / "disk")) as made:
        yield made


def is_known_limit(data_dir):
    """A closed WAL file is torn, and so is the manifest, or it is new; see man/backup.md."""
    manifest = read_manifest(data_dir, Expected.read(data_dir).opening)
    files = wal.live_files(data_dir / "db", manifest)
    if manifest.torn_at is not None:
        tail = wal.inspect(data_dir / "db", manifest, synced=0).tail
        return tail is not None and tail.damage.startswith("the manifest has lost")
    is_torn = len(files) > 1 and wal.first_sequence(files[0]) is None
    return is_torn and not manifest.flushed and int(files[1].stem) < manifest.number


@needs_fuse
@pytest.mark.sample(1)
@pytest.mark.parametrize("attempt", range(15))
def test_no_power_cut_looks_like_damage(disk, rng, attempt):
    data_dir, durable = disk.path / "store", 0
    for _ in range(8):
        arguments = map(str, (data_dir, rng.random(), MANIFEST_SIZES[attempt % 3]))
        done = subprocess.run(
            [sys.executable, "-m", store_history.__name__, *arguments],
            cwd=Path(__file__).parents[2],
            capture_output=True,
            check=False,
        )
        assert done.returncode == -signal.SIGKILL, done.stderr.decode()
        durable = max([durable, *map(int, done.stdout.split())])
        if rng.random() < 0.8:
            disk.forget(str(rng.random()))
        if is_known_limit(data_dir):
            return
        with closing(RocksStore.open_read_only(data_dir, stopped=True)) as reader:
            seen = writes_in(reader)
        assert seen is not None
        assert seen >= durable
        with closing(open_store(data_dir, MANIFEST_SIZES[-1])) as store:
            assert writes_in(store) == seen
        durable = seen
