"""Runs under release 0.1a: applies a log, and writes members that stopped at given positions.

Reads a pickled job from standard input, and writes a pickled report to standard output. The job has
``folder``, ``machine``, ``peers``, ``entries`` (encoded, from index 2 on), and ``members``: for
each a name, its id, and its first, applied and last index. Each member also gets a snapshot file.
The report says what that release holds after all entries.
"""

import pickle
import sys
from contextlib import closing
from pathlib import Path

from machines import Tally
from raftd.applier import Applier
from raftd.identity import Identity
from raftd.rocks import RocksStore

from raft import Config, RawNode
from raft.eraftpb import ConfState, Entry, HardState
from raftd.snapshot import SnapshotStore
from raftd.state_machine import create
from raftd.storage import LogStore
from raftwire import kv
from raftwire.proto.kv_pb2 import KvWatch

BATCH = 37


def write_member(job, entries, member, digests=None):
    name, node_id, first, applied, last = member
    directory = Path(job["folder"], name)
    identity = Identity(job["cluster_id"], node_id, job["machine"], created_ms=1000 + node_id)
    voters = ConfState(voters=sorted(job["peers"]))
    store = LogStore.bootstrap(RocksStore.create(directory), identity, voters, job["peers"])
    raw = RawNode(Config(id=node_id, applied=1), store)
    machine = Tally() if job["machine"] == "tally" else create(job["machine"])
    applier = Applier(store.kv, store, machine, raw.apply_conf_entry)
    step = BATCH if digests is None else 1
    for start in range(0, last - 1, step):
        part = entries[start : min(start + step, last - 1)]
        batch = store.new_batch()
        store.append(batch, part)
        store.set_hard_state(
            batch, HardState(term=part[-1].term, commit=min(applied, part[-1].index))
        )
        applier.apply(batch, [entry for entry in part if entry.index <= applied])
        store.write(batch)
        if digests is not None:
            digests[applier.index] = applier.digest
    batch = store.new_batch()
    store.compact(batch, first)
    store.write(batch)
    writer = SnapshotStore(directory / "snapshots").begin(store.kv, store, applier, 5000)
    while writer.step():
        pass
    writer.finish()
    return store, applier


def pages(applier, request):
    position, more = -1, True
    while more:
        page = applier.machine.changes(applier.reader, request, position)
        position, more = page.next, page.more
        yield page.data


def contents(applier, keys):
    machine = applier.machine
    found = {"time_ms": applier.log_time_ms, "addresses": dict(applier.addresses)}
    records = {key: applier.outcome(key) for key in keys}
    found["keys"] = {
        key: (record.index, record.term, record.outcome, record.result, record.time_ms)
        for key, record in records.items()
        if record is not None
    }
    if machine.name == "tally":
        return found | {"state": applier.query(b"")}
    first = found["first"] = machine.journal.first
    if machine.name == "log":
        return found | {"history": list(pages(applier, b"%d" % first))}
    everything = KvWatch(prefix=True, start_revision=first, prev_kv=True)
    return found | {
        "revision": machine.revision,
        "state": applier.query(kv.range_(b"")),
        "history": list(pages(applier, everything.SerializeToString())),
    }


def main():
    job = pickle.load(sys.stdin.buffer)
    entries = [Entry.FromString(entry) for entry in job["entries"]]
    for member in job["members"]:
        write_member(job, entries, member)[0].close()
    if not job["report"]:
        return
    last, digests = len(entries) + 1, {}
    store, applier = write_member(job, entries, ("reference", 1, 2, last, last), digests)
    with closing(store):
        report = {"digests": digests, **contents(applier, job["keys"])}
    pickle.dump(report, sys.stdout.buffer)


if __name__ == "__main__":
    main()
