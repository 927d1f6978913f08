"""Logs as release 0.1a wrote them, and data directories that its code makes of them."""

import json
import pickle
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from raft.eraftpb import ConfChange, Entry, EntryConfChange
from raftd.legacy import directory
from raftd.legacy.messages import Command
from raftd.storage.identity import Identity, encode_json
from raftd.storage.rocksdb import RocksStore
from raftwire.envelope import CONTROL, PROPOSAL, pack_origin
from raftwire.proto.kv_pb2 import KvQueryResult, KvWatchEvents
from raftwire.proto.peer_pb2 import ControlCommand, MemberInfo
from tests.harness.processes import environment

CLUSTER_ID = bytes(range(16))
START_MS = 1_798_200_000_000
PEERS = {1: "127.0.0.1:1", 2: "127.0.0.1:2", 3: "127.0.0.1:3"}


class OldLog:
    """The entries from index 2 on."""

    def __init__(self):
        self.entries = []
        self.keys = set()
        self.term = 1
        self.now_ms = START_MS
        self.elect()

    @property
    def last(self):
        return len(self.entries) + 1

    def elect(self):
        self.term += 1
        self._append(b"", b"")

    def propose(self, data, key=""):
        self.keys.add(key)
        self._append(pack_origin(PROPOSAL, 1, 2**62, self.last, key), data)

    def kv(self, key="", **command):
        self.propose(Command(**command).SerializeToString(), key)

    def control(self, **command):
        data = ControlCommand(**command).SerializeToString()
        self._append(pack_origin(CONTROL, 1, 2**62, self.last), data)

    def add_learner(self, node_id, **fields):
        self.change_members("AddLearnerNode", node_id, node_id=node_id, **fields)

    def change_members(self, kind, *added, **fields):
        """Append a change; one that adds no node has no context, as if the core had proposed it."""
        change = ConfChange(change_type=kind, **fields)
        if added:
            addresses = MemberInfo(addrs={node_id: f"127.0.0.1:{node_id}" for node_id in added})
            origin = pack_origin(CONTROL, 1, 2**62, self.last)
            change.context = origin + addresses.SerializeToString()
        self._append(b"", change.SerializeToString())
        self.entries[-1].entry_type = EntryConfChange

    def wait(self, milliseconds):
        """Stamp the clock: SetClock had the field numbers that these have now."""
        self.now_ms += milliseconds
        self.control(advance_clock={"since_index": self.now_ms})

    def _append(self, context, data):
        self.entries.append(Entry(index=self.last + 1, term=self.term, context=context, data=data))


def random_log(rng, machine, length, move_members=True):
    """Return a log in which each limit of the cluster is reached, changed, and reached again."""
    log = OldLog()
    while log.last < length:
        chance = rng.random()
        if chance < 0.01 and move_members:
            log.add_learner(100 + log.last)
        elif chance < 0.16:
            _random_control(rng, log, [2, 9] if move_members else [9])
        elif machine == "kv" and chance < 0.98:
            log.kv(rng.choice(["", f"key{rng.randrange(60)}"]), **_random_command(rng))
        else:
            log.propose(_random_value(rng), rng.choice(["", f"key{rng.randrange(60)}"]))
    return log


def _random_control(rng, log, moved):
    limits = {
        "sessions_max": [0, 5, 20, 1000],
        "session_ttl_ms": [0, 3000, 20_000],
        "history_count": [0, 7, 40, 2**63],
        "history_bytes": [0, 5000, 60_000],
        "history_age_ms": [0, 0, 4000, 15_000],
    }
    name = rng.choice(list(limits))
    rng.choice(
        [
            *[lambda: log.wait(rng.randrange(-200, 2000))] * 5,
            *[lambda: log.control(set_settings={name: rng.choice(limits[name])})] * 3,
            log.elect,
            lambda: log.control(noop={}),
            lambda: log.control(verify_at={"nonce": b"n"}),
            lambda: log.control(expire_sessions={"up_to_index": max(0, log.last - 60)}),
            lambda: log.control(set_addr={"id": rng.choice(moved), "addr": f"h:{log.last}"}),
        ]
    )()


def _random_value(rng):
    return rng.randbytes(rng.choice([0, 1, 1, 2, 2, 7, 9, 30, 30, 4095, 4096, 9000] * 4 + [70_000]))


def _random_command(rng):
    key = rng.choice([b"a", b"a/1", b"a/2", b"a/3", b"b", b"c", b"d", b"\xff", b"\xff\xff", b""])
    value, flag = _random_value(rng), rng.random() < 0.5
    expect = rng.choice(
        [
            {},
            {"absent": flag},
            {"present": True},
            {"value": b""},
            {"mod_revision": rng.randrange(9)},
        ]
    )
    then = rng.choice([{}, {"put": value}, {"put": value}, {"delete": flag}])
    end = rng.choice([b"", b"", b"\x00", b"c"])
    return rng.choice(
        [
            *[{"put": {"key": key, "value": value, "prev_kv": flag}}] * 6,
            *[{"cas": {"key": key, **expect, **then}}] * 3,
            {"delete": {"key": key, "prev_kv": flag}},
            {"delete_range": {"key": key, "range_end": end, "prefix": flag}},
        ]
    )


def files(folder):
    """Return all that is in a folder, with modes and times, to show that nothing was touched."""
    return {
        path: (path.stat().st_mode, path.stat().st_mtime_ns, path.is_file() and path.read_bytes())
        for path in (folder, *folder.rglob("*"))
    }


def old_environment(source):
    return environment() | {"PYTHONPATH": f"{source}:{source / 'common'}"}


def write_members(
    source, folder, machine, log, members, peers=PEERS, cluster_id=CLUSTER_ID, report=True
):
    """Have the release in ``source`` write members; see old_writer.py. Return its report."""
    job = {
        "folder": str(folder),
        "machine": machine,
        "cluster_id": cluster_id,
        "peers": peers,
        "entries": [entry.SerializeToString() for entry in log.entries],
        "keys": sorted(log.keys - {""}),
        "members": members,
        "report": report,
    }
    ran = subprocess.run(
        [sys.executable, Path(__file__).with_name("old_writer.py")],
        input=pickle.dumps(job),
        env=old_environment(source),
        stdout=subprocess.PIPE,
        check=True,
    )
    return pickle.loads(ran.stdout) if report else None


def assert_serves(node, old):
    """Assert that a node has the pairs and the history that 0.1a had."""
    expected = [e for page in old["history"] for e in KvWatchEvents.FromString(page).events]
    with node.client(30) as client:
        assert list(client.kv.range()) == list(KvQueryResult.FromString(old["state"]).kvs)
        watch = client.kv.watch(prefix=True, start_revision=old["first"], prev=True, timeout=30)
        assert [next(watch) for _ in expected] == expected


def is_earlier(data_dir):
    with closing(RocksStore.open_read_only(data_dir)) as kv:
        return directory.is_earlier(kv)


def later_format(data_dir):
    data_dir.mkdir(mode=0o750)
    values = json.loads(Identity(bytes(16), 1, "kv").encode())
    del values["crc32"]
    (data_dir / "identity.json").write_bytes(encode_json(values | {"format": 99, "new": "field"}))
    (data_dir / "db").mkdir()
    (data_dir / "db" / "CURRENT").write_bytes(b"of another engine")
    return files(data_dir)
