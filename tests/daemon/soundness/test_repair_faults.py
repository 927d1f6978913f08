"""A repair meets damaged files, broken connections and full disks."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.daemon.soundness.incident import (
    Incident,
    is_withheld,
    logged,
    reasons,
    value_in,
    wait_for_ticks,
)
from tests.harness import faulty
from tests.harness.ctl import on, raftctl
from tests.harness.processes import DEADLINE, wait_for

pytestmark = pytest.mark.long


def start_outvoted(cluster):
    """Return node 3, which is outvoted and will ask node 2 for its state."""
    cluster.start()
    cluster.lead(1)
    cluster.outvote(3)
    return cluster[3]


def repair(node, expect=0):
    return raftctl("repair", "--yes", node=node, expect=expect)


def test_a_damaged_file_does_not_pass_for_the_saved_state(short_dir):
    with Incident() as cluster:
        node = start_outvoted(cluster)
        raftctl("snapshot", "save", "--force", short_dir / "backup", node=node)
        (file,) = (node.data_dir / "snapshots").iterdir()
        content = bytearray(file.read_bytes())
        content[-60] ^= 1
        file.write_bytes(content)
        assert value_in(repair(node)["backup"]) == faulty.WRONG


STAGING_WAITS = """
import asyncio, pathlib
from raftd.snapshot.receive import Receiver

async def install(self, *arguments, install=Receiver._install):
    self._node.log.warning("staging")
    while not pathlib.Path({0!r}).exists():
        await asyncio.sleep(0.05)
    return await install(self, *arguments)

Receiver._install = install
"""


@pytest.mark.parametrize("ticks", [1, 40])
def test_it_reports_success_if_the_source_dies_after_the_last_chunk(ticks, short_dir):
    with ThreadPoolExecutor() as pool, Incident() as cluster:
        cluster[3].customize(STAGING_WAITS.format(str(short_dir / "go")))
        node = start_outvoted(cluster)
        with node.client(DEADLINE) as client:
            running = pool.submit(client.repair)
            wait_for("the whole file", lambda: logged(node, "staging"))
            cluster[2].kill()
            wait_for("node 3 to miss node 2", lambda: "node 2" in reasons(node))
            wait_for_ticks(node, ticks)
            (short_dir / "go").touch()
            assert running.result(DEADLINE).node == 3
            assert client.kv.get("balance").value == b"right"


def test_a_node_that_is_removed_meanwhile_says_so(short_dir):
    with ThreadPoolExecutor() as pool, Incident() as cluster:
        cluster[3].customize(STAGING_WAITS.format(str(short_dir / "go")))
        node = start_outvoted(cluster)
        with node.client(DEADLINE) as client:
            running = pool.submit(client.repair)
            wait_for("the whole file", lambda: logged(node, "staging"))
            raftctl("member", "remove", 3, "--yes", node=cluster[1])
            wait_for("node 3 to know", lambda: "removed" in reasons(node))
            (short_dir / "go").touch()
            assert "only a member is repaired" in str(running.exception(DEADLINE))


LOSES_ITS_ANSWER = """
from raftd.service.handlers.soundness import SoundnessService
from raftwire import AdminError, Code

async def repair(self, caller, request, repair=SoundnessService._repair, asked=[]):
    if asked:
        return await repair(self, caller, request)
    asked.append(True)
    try:
        if {sends}:
            return await repair(self, caller, request)
        raise AdminError(Code.SNAPSHOT_BUSY, "the link is lost")
    finally:
        self._member.outbound.link(caller.via)._dialer.abort()

SoundnessService._repair = repair
"""


@pytest.mark.parametrize("sends", [False, True])
def test_it_goes_on_if_the_answer_is_lost_with_the_connection_of_the_source(sends):
    with Incident() as cluster:
        cluster[2].customize(LOSES_ITS_ANSWER.format(sends=sends))
        with start_outvoted(cluster).client(DEADLINE) as client:
            assert client.repair(timeout=DEADLINE).node == 3
        cluster.check_sound(balance="right")


ASKS_AGAIN_SOON = """
from raftd.service.handlers import soundness

soundness._ASK_AGAIN_SECONDS = 0.2
"""

DROPS_ITS_ANSWER = LOSES_ITS_ANSWER.replace(
    "self._member.outbound.link(caller.via)._dialer.abort()", "caller.via = 0  # It has no link."
)


@pytest.mark.parametrize("sends", [False, True])
def test_it_asks_again_if_the_answer_is_dropped_on_an_open_connection(sends):
    with Incident() as cluster:
        cluster[2].customize(DROPS_ITS_ANSWER.format(sends=sends))
        cluster[3].customize(ASKS_AGAIN_SOON)
        with start_outvoted(cluster).client(DEADLINE) as client:
            assert client.repair(timeout=DEADLINE).node == 3
        cluster.check_sound(balance="right")


WRITES_UNTIL_THE_FOURTH_REQUEST = """
import asyncio
from raftd.consensus.flush import Threads
from raftd.snapshot.snapshots import Snapshots

asked = []

def send(self, *arguments, send=Snapshots.send_for_repair):
    asked.append(True)
    return send(self, *arguments)

async def in_steps(self, *arguments, in_steps=Threads.in_steps):
    while len(asked) < 4:
        await asyncio.sleep(0.05)
    await in_steps(self, *arguments)

Snapshots.send_for_repair, Threads.in_steps = send, in_steps
"""


def test_repeated_requests_share_one_snapshot_of_a_slow_source():
    with ThreadPoolExecutor() as pool, Incident() as cluster:
        cluster[2].customize(WRITES_UNTIL_THE_FOURTH_REQUEST)
        cluster[3].customize(ASKS_AGAIN_SOON)
        with start_outvoted(cluster).client(DEADLINE) as client:
            running = pool.submit(client.repair)
            wait_for("the repair", lambda: cluster.put("load") and running.done())
            assert running.result().source == 2
        assert logged(cluster[2], "snapshot made") == 1


FAILS_DURING_THE_TRANSFER = """
import asyncio
from raftd.service.handlers.soundness import SoundnessService
from raftwire import AdminError, Code

async def ask(self, *arguments, ask=SoundnessService._ask_for_state):
    self.asking = asyncio.create_task(ask(self, *arguments))
    while not self._member.snapshots._receiver.busy:
        await asyncio.sleep(0.01)
    raise AdminError(Code.NO_QUORUM, "the link is lost", retryable=False)

SoundnessService._ask_for_state = ask
"""


def test_a_transfer_that_was_given_up_replaces_nothing():
    with Incident(3, "--snapshot-rate", "128KiB") as cluster:
        cluster[3].customize(FAILS_DURING_THE_TRANSFER)
        node = start_outvoted(cluster)
        cluster.put("large", os.urandom(200_000))
        cluster.catch_up()
        repair(node, expect=5)
        wait_for(
            "its end", lambda: logged(node, "snapshot not installed") or logged(node, "repaired")
        )
        assert is_withheld(node)


DAMAGES_EVERY_THIRD_CHUNK = """
import itertools
from raftd.transport import dial

def seal_frame(payload, seal_frame=dial.seal_frame, chunks=itertools.count(1)):
    frame = seal_frame(payload)
    if len(frame) > 250_000 and next(chunks) % 3 == 0:
        return frame[:-1] + bytes([frame[-1] ^ 1])
    return frame

dial.seal_frame = seal_frame
"""


@pytest.mark.parametrize("snapshot_entries", ["0", "20"])
def test_a_transfer_resumes_for_as_long_as_it_makes_progress(snapshot_entries):
    options = ("--snapshot-rate", "2MiB", "--snapshot-entries", snapshot_entries)
    with ThreadPoolExecutor() as pool, Incident(3, *options, "--snapshot-keep", "1") as cluster:
        cluster[2].customize(DAMAGES_EVERY_THIRD_CHUNK)
        node = start_outvoted(cluster)
        for number in range(6):
            cluster.put(f"large{number}", os.urandom(200_000))
        with node.client(DEADLINE) as client:
            running = pool.submit(client.repair)
            wait_for("the repair", lambda: cluster.put("load") and running.done(), 2 * DEADLINE)
            assert (running.result().node, running.result().source) == (3, 2)
        kept = cluster[2].data_dir / "snapshots"
        wait_for("the file to be released", lambda: len([*kept.iterdir()]) == 1)
        assert node.status().counters["damaged_frames"] >= 3
        cluster.check_sound(balance="right")


def test_another_member_sends_the_state_if_no_chunk_of_the_source_arrives():
    with Incident() as cluster:
        cluster[2].customize(DAMAGES_EVERY_THIRD_CHUNK.replace("% 3", "% 1"))
        node = start_outvoted(cluster)
        cluster.put("large", os.urandom(500_000))
        cluster.catch_up()
        assert repair(node)["source"] == 1


def test_it_fails_once_no_member_makes_progress():
    with Incident() as cluster:
        for source in (1, 2):
            cluster[source].customize(DAMAGES_EVERY_THIRD_CHUNK.replace("% 3", "% 1"))
        node = start_outvoted(cluster)
        for number in range(3):
            cluster.put(f"large{number}", os.urandom(200_000))
        cluster.catch_up()
        assert "has not installed the snapshot of node 1" in on(node, "repair", "--yes").err
        assert is_withheld(node)


def test_another_member_sends_the_state_if_the_source_is_low_on_space():
    with Incident() as cluster:
        node = start_outvoted(cluster)
        for full in (1, 2):
            cluster[full].restart_as(cluster[full].release, "--min-free-disk", str(2**50))
        wait_for("a majority", lambda: on(node, "repair", "--dry-run").code == 0)
        assert repair(node, expect=8)["code"] == "QUOTA"
        cluster.restart(1)
        wait_for("a majority", lambda: on(node, "repair", "--dry-run").code == 0)
        cluster.lead(1)
        assert repair(node)["source"] == 1


def test_a_backup_during_the_transfer_does_not_displace_the_received_file(short_dir):
    options = ("--snapshot-keep", "1", "--snapshot-rate", "128KiB")
    with ThreadPoolExecutor() as pool, Incident(3, *options) as cluster:
        node = start_outvoted(cluster)
        cluster.put("large", os.urandom(200_000))
        cluster.catch_up()
        with node.client(DEADLINE) as client:
            running = pool.submit(client.repair)
            wait_for("the transfer", lambda: any((node.data_dir / "snapshots").glob("*.part")))
            cluster.put("later")
            cluster.catch_up()
            raftctl("snapshot", "save", "--force", short_dir / "backup", node=node)
            assert running.result(DEADLINE).node == 3


DISK_HANGS_IN_A_SNAPSHOT = """
import threading, time
from raftd.snapshot.make import SnapshotWriter
from raftd.storage.rocksdb import RocksStore

hangs = threading.Event()

def finish(self):
    hangs.set()
    time.sleep(3600)

def sync(self, sync=RocksStore.sync):
    # Slow flushes move to a thread, so the node goes on reporting.
    in_thread = threading.current_thread() is not threading.main_thread()
    time.sleep(3600 if in_thread and hangs.is_set() else 0.02)
    return sync(self)

SnapshotWriter.finish, RocksStore.sync = finish, sync
"""


def test_it_asks_another_member_if_the_disk_of_the_source_hangs():
    with ThreadPoolExecutor() as pool, Incident(5) as cluster:
        cluster[2].customize(DISK_HANGS_IN_A_SNAPSHOT)
        with start_outvoted(cluster).client(DEADLINE) as client:
            wait_for("node 2 to be chosen", lambda: client.repair(dry_run=True).source == 2)
            running = pool.submit(client.repair, timeout=DEADLINE)
            wait_for("the repair", lambda: cluster.put("load") and running.done())
            assert running.result().source != 2
        cluster[2].kill()


COMPARES_LATER = """
import os
from raftd.duties.witnesses import Witnesses

def heard(*arguments, heard=Witnesses.heard):
    if not os.path.exists({0!r}):
        heard(*arguments)

Witnesses.heard = heard
"""


def test_the_source_sends_no_file_of_a_state_that_it_has_replaced(short_dir):
    hold = short_dir / "hold"
    with Incident(5, suspects=(2, 3)) as cluster:
        source = cluster[2]
        source.customize(COMPARES_LATER.format(str(hold)))
        node = start_outvoted(cluster)
        hold.touch()
        cluster.spoil(2, key="other")
        raftctl("snapshot", "create", node=source)
        (wrong,) = source.data_dir.glob("snapshots/*")
        source.terminate()
        cluster.go_on_without_the_log(1, 4, 5)
        cluster.start(2)
        cluster.catch_up()
        hold.unlink()
        for path in {*source.data_dir.glob("snapshots/*")} - {wrong}:
            path.unlink()
        with node.client(DEADLINE) as client:
            wait_for("node 2 to be chosen", lambda: client.repair(dry_run=True).source == 2)
        repair(node)
        cluster.check_sound(balance="right", other="right")


HASHES_SLOWLY_ONCE = """
import pathlib, time
from raftd.snapshot.files import PartialDownload
from raftd.snapshot.receive import Receiver

def rehash(self, path, rehash=PartialDownload._rehash, first=[True]):
    offset = rehash(self, path)
    if first and first.pop():
        while not pathlib.Path({0!r}).exists():
            time.sleep(0.05)
    return offset

def download(self, *arguments, download=Receiver._download):
    self._node.log.warning("downloading")
    return download(self, *arguments)

PartialDownload._rehash, Receiver._download = rehash, download
"""


def test_the_thread_of_a_broken_transfer_does_not_disturb_the_next(short_dir):
    with ThreadPoolExecutor() as pool, Incident(5) as cluster:
        cluster[3].customize(HASHES_SLOWLY_ONCE.format(str(short_dir / "go")))
        node = start_outvoted(cluster)
        with node.client(DEADLINE) as client:
            wait_for("node 2 to be chosen", lambda: client.repair(dry_run=True).source == 2)
            running = pool.submit(client.repair)
            wait_for("the first transfer", lambda: logged(node, "downloading"))
            cluster[2].kill()
            wait_for("the next transfer", lambda: logged(node, "downloading") > 1)
            wait_for_ticks(node, 5)
            (short_dir / "go").touch()
            assert running.result(DEADLINE).node == 3
        node.terminate()
        assert [file.suffix for file in node.data_dir.glob("snapshots/*")] == [".raftsnap"]
