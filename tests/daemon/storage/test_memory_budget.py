"""RocksDB's caches and memtables grow with the number of keys."""

from contextlib import closing

from raftd.storage import rocksdb_options
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.rocksdb import RocksStore
from raftwire.limits import MIB

STATE, SESSIONS = ColumnFamily.STATE, ColumnFamily.SESSIONS


def sizes(store, family):
    """Return the cache's capacity, and the memtable's size in RocksDB's newest options file."""
    newest = max((store.data_dir / "db").glob("OPTIONS-*")).read_text()
    section = newest.partition(f'[CFOptions "{family.name.lower()}"]')[2]
    memtable = int(section.partition(" write_buffer_size=")[2].split()[0])
    return store._tables[family].property_int_value("rocksdb.block-cache-capacity"), memtable


def test_only_a_column_family_with_many_keys_gets_more_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(rocksdb_options, "_BUDGET_BYTES_PER_KEY", MIB // 100)
    with closing(RocksStore.create(tmp_path / "data")) as store:
        for count, expected in ((100, (1, 4)), (800, (8, 8)), (10_000, (16, 16))):
            batch = store.new_batch()
            batch.put_all(STATE, [(b"%d %d" % (count, key), b"") for key in range(count)])
            store.write(batch)
            store.tune()
            assert sizes(store, STATE) == tuple(size * MIB for size in expected)
        assert sizes(store, SESSIONS) == (MIB, 4 * MIB)
        assert store.get(STATE, b"100 7") == b""
