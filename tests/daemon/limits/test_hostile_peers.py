"""256 hostile connections that send all they can: memory stays bounded, the group goes on."""

from __future__ import annotations

import asyncio
import contextlib
import random
import threading
import time
from collections.abc import Callable, Coroutine

from raft.eraftpb import Entry, Message, MsgAppend, MsgHeartbeat
from raftwire.frame import encode_frame
from raftwire.limits import ENTRIES_PER_FRAME_MAX, PEER_FRAME_BYTES_MAX
from raftwire.peer import MAGIC, Hello, PeerFrame
from tests.harness.false_peer import FalsePeer
from tests.harness.processes import DEADLINE, Cluster, running_cluster

ATTACKERS = 256
TURN = 4.0
"""Seconds after which an attacker begins again; twice as many if that cut a frame short."""
PIECE = 2**18
PROPOSALS = 5
"""That must be applied meanwhile."""
GROWTH_MAX = 256 * 2**20
SENT_LEAST = GROWTH_MAX

Attack = Callable[
    ["Enemy", asyncio.StreamReader, asyncio.StreamWriter], Coroutine[None, None, None]
]


class Enemy:
    """One attacker: connects again whenever it is thrown out.

    Attributes:
        sent: Bytes that went out.
        rounds: Connections made.
    """

    def __init__(self, number: int, address: str, cluster_id: bytes, node_id: int) -> None:
        host, _, port = address.rpartition(":")
        self.where = (host, int(port))
        self.node_id = 1000 + number
        self.cluster_id = cluster_id
        self.to = node_id
        self.sent = 0
        self.rounds = 0
        self.writing = False
        self.turn = TURN

    def hello(self) -> bytes:
        return encode_frame(
            Hello(
                magic=MAGIC,
                protocol_min=1,
                protocol_max=4,
                cluster_id=self.cluster_id,
                node_id=self.node_id,
                to_node_id=self.to,
                incarnation=1,
                kind=Hello.RAFT,
            ).SerializeToString()
        )

    async def greet(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Say hello and wait for the answer: what comes before it has a low limit."""
        await self.write(writer, self.hello())
        await reader.read(4)

    async def write(self, writer: asyncio.StreamWriter, data: bytes) -> None:
        """Send in pieces: a copy of each whole frame would keep this process too busy to send."""
        self.writing = True
        for start in range(0, len(data), PIECE):
            writer.write(memoryview(data)[start : start + PIECE])
            await writer.drain()
        self.writing = False
        self.sent += len(data)

    async def run(self, attack: Attack) -> None:
        """Attack until cancelled."""
        while True:
            try:
                async with asyncio.timeout(TURN):
                    reader, writer = await asyncio.open_connection(*self.where)
            except OSError:
                await asyncio.sleep(0.05)
                continue
            self.rounds += 1
            # Under another id each time: one that has misbehaved is refused for a while.
            self.node_id += ATTACKERS
            try:
                async with asyncio.timeout(self.turn):
                    await attack(self, reader, writer)
            except TimeoutError:
                self.turn *= 2 if self.writing else 1
            except OSError:
                await asyncio.sleep(0.01)
            finally:
                writer.transport.abort()


async def hold_back(
    enemy: Enemy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send all of a maximal frame but its last byte, and wait."""
    await enemy.greet(reader, writer)
    await enemy.write(writer, PEER_FRAME_BYTES_MAX.to_bytes(4, "big"))
    await enemy.write(writer, ALMOST_WHOLE)
    await asyncio.sleep(60)


def _maximal() -> bytes:
    payload = bytes((PEER_FRAME_BYTES_MAX - 100_000) // ENTRIES_PER_FRAME_MAX)
    entries = [Entry(index=n, term=1, data=payload) for n in range(1, ENTRIES_PER_FRAME_MAX + 1)]
    message = Message(msg_type=MsgAppend, to=1, from_=1, term=1, entries=entries)
    return encode_frame(PeerFrame(messages=[message]).SerializeToString())


MAXIMAL = _maximal()
ALMOST_WHOLE = bytes(PEER_FRAME_BYTES_MAX - 1)
BOMB = encode_frame(b"\x0a\x80\x80\x80\x01" + b"\x3a\x00" * 2**20)
GARBAGE = random.Random(256).randbytes(2**20)


async def maximal(enemy: Enemy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send frames as large as they may be, full of entries, in somebody else's name."""
    await enemy.greet(reader, writer)
    while True:
        await enemy.write(writer, MAXIMAL)


async def bomb(enemy: Enemy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send two bytes for every entry that would take hundreds."""
    await enemy.greet(reader, writer)
    while True:
        await enemy.write(writer, BOMB)


async def garbage(enemy: Enemy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send noise."""
    await enemy.greet(reader, writer)
    await enemy.write(writer, GARBAGE)


async def linger(enemy: Enemy, _: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Begin a hello, over and over."""
    await enemy.write(writer, enemy.hello()[:-1])
    await asyncio.sleep(1)


async def half_frames(
    enemy: Enemy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send maximal frames slowly, a piece at a time."""
    await enemy.greet(reader, writer)
    while True:
        await enemy.write(writer, PEER_FRAME_BYTES_MAX.to_bytes(4, "big"))
        for _piece in range(32):
            await enemy.write(writer, bytes(PEER_FRAME_BYTES_MAX // 32))
            await asyncio.sleep(0.05)


ATTACKS: tuple[Attack, ...] = (hold_back, maximal, bomb, garbage, linger, half_frames)


def resident(pid: int) -> int:
    with open(f"/proc/{pid}/statm") as statm:
        return int(statm.read().split()[1]) * 4096


async def besiege(cluster: Cluster) -> tuple[int, list[Enemy], int]:
    """Attack a follower; return its highest resident size, the attackers, proposals meanwhile."""
    victim = cluster[cluster.follower()]
    with victim.client(DEADLINE) as client:
        status = client.status()
    enemies = [
        Enemy(n, victim.address, bytes.fromhex(status.cluster_id), victim.id)
        for n in range(ATTACKERS)
    ]
    tasks = [
        asyncio.create_task(enemy.run(ATTACKS[n % len(ATTACKS)])) for n, enemy in enumerate(enemies)
    ]
    highest = done = 0
    end = time.monotonic() + 8 * DEADLINE
    while time.monotonic() < end and not (done > PROPOSALS and was_an_attack(enemies)):
        proposing = asyncio.create_task(asyncio.to_thread(propose, cluster))
        while not proposing.done():
            highest = max(highest, resident(victim.pid))
            await asyncio.sleep(0.02)
        done += await proposing
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    return highest, enemies, done


def was_an_attack(enemies: list[Enemy]) -> bool:
    """Return whether more was sent than may be held, by nearly all."""
    connected = sum(enemy.rounds > 0 for enemy in enemies)
    return connected > ATTACKERS * 3 / 4 and sum(enemy.sent for enemy in enemies) > SENT_LEAST


def propose(cluster: Cluster) -> int:
    with cluster.client(timeout=2 * DEADLINE) as client:
        client.propose(b"x" * 256, key=f"{time.monotonic_ns()}")
    return 1


def test_a_node_that_is_no_member_does_not_lead_when_the_leader_is_gone() -> None:
    """It claims to lead a later term, to all members and all the time."""
    with running_cluster(3) as cluster, contextlib.ExitStack() as peers:
        leader = cluster.leader()
        status = cluster[leader].status()
        assert status is not None
        stopped = threading.Event()
        others = [node for node in cluster.nodes.values() if node.id != leader]

        def claim(peer: FalsePeer) -> None:
            frame = PeerFrame()
            frame.messages.add(msg_type=MsgHeartbeat, to=peer.target.id, from_=999, term=1000)
            with contextlib.suppress(OSError):
                while not stopped.wait(0.01):
                    peer.send(frame)

        for node in others:
            peer = peers.enter_context(FalsePeer(999, node, status.cluster_id))
            assert peer.hello().ok
            threading.Thread(target=claim, args=(peer,), daemon=True).start()
        peers.callback(stopped.set)
        cluster[leader].kill()
        assert cluster.settle([node.id for node in others]) != 999
        with others[0].client(timeout=DEADLINE) as client:
            client.propose(b"x")
            assert client.status().term < 1000


def test_memory_is_bounded_and_the_cluster_keeps_serving() -> None:
    with running_cluster(3, "--election-timeout", "10s") as cluster:
        with cluster.client() as client:
            for n in range(200):
                client.propose(b"%d" % n)
        idle = max(resident(node.pid) for node in cluster.nodes.values())
        highest, enemies, done = asyncio.run(besiege(cluster))
        assert highest - idle <= GROWTH_MAX, f"{(highest - idle) >> 20} MiB above idle"
        assert was_an_attack(enemies)
        assert done > PROPOSALS
        for node in cluster.nodes.values():
            with node.client(DEADLINE) as client:
                assert client.status().pid == node.pid
        cluster.settle()
        cluster.check_equal()
