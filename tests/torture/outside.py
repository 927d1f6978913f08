"""Clients on a host of their own: mutual TLS over links that drop packets.

Every fault here leaves a majority that the clients can reach, so no lock may be lost.
"""

from __future__ import annotations

import asyncio
import random
import time
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from raftwire import AsyncClient, Client, LockLost
from tests.harness.checkers import Violation
from tests.harness.processes import Node, Threads, wait_for
from tests.harness.remote import client_files, make_certificates, node_arguments
from tests.torture import faults
from tests.torture.proxy import between
from tests.torture.recovery import STAMP
from tests.torture.scene import RAFTCTL
from tests.torture.spaces import LOSSY, RESET, SpaceScene

CLIENTS = 200
"""The clients' host, in the place of a node id."""

TTL = 10
"""Seconds: the default of a lock."""

_CLIENT_PORT = 2379


class RemoteScene(SpaceScene):
    """Nodes on hosts of their own, and one more host for all clients."""

    where = "remote"
    security = ()

    def __init__(self, size: int, rng: random.Random, *options: str) -> None:
        super().__init__(size, rng, *options)
        try:
            self._on_client_host = self.spaces.add(CLIENTS)
            self._tls = self.folder / "tls"
            hosts = ",".join(self.spaces.address(node_id) for node_id in self.nodes)
            make_certificates(self._tls, self.nodes, hosts)
        except BaseException:
            self.close()
            raise
        for node in self.all():
            listen = f"{self.spaces.address(node.id)}:{_CLIENT_PORT}"
            node.arguments += ["--client-listen", listen, *node_arguments(self._tls, node.id)]

    def _url(self, node: Node | int) -> str:
        node_id = node if isinstance(node, int) else node.id
        return f"https://{self.spaces.address(node_id)}:{_CLIENT_PORT}"

    def remote(self, sockets: list[str], kind: Any = Client, **options: Any) -> Any:
        """Move this thread to the clients' host, and return a client of these nodes."""
        self.spaces.enter(CLIENTS)
        urls = [self._url(int(Path(path).stem)) for path in sockets]
        return kind(urls, **client_files(self._tls), **options)

    def raftctl(self) -> list[str]:
        files = client_files(self._tls)
        flags = ["--cacert", files["cacert"], "--cert", files["cert"], "--key-file", files["key"]]
        endpoint = self._url(random.choice(self.all()))
        return [*self._on_client_host, *RAFTCTL, "--endpoint", endpoint, *map(str, flags)]

    def witnesses(self, seed: int) -> list[Any]:
        return [Keepers(self)]


class Keepers(Threads):
    """A blocking and an asyncio client that each know one node, and hold a lock all the time."""

    def __init__(self, scene: RemoteScene) -> None:
        self._scene = scene
        self._failures: list[BaseException] = []
        self._held: list[float] = []
        self._holding = 0
        self._lost_at: list[str] = []
        jobs = (self._blocking, lambda: asyncio.run(self._asyncio()))
        super().__init__(partial(self._run, job) for job in jobs)

    def __enter__(self):
        super().__enter__()
        # Faults begin only once both have learned the members.
        wait_for("the locks", lambda: self._holding == 2 or bool(self._failures))
        return self

    def _run(self, job) -> None:
        began = time.monotonic()
        try:
            job()
        except BaseException as error:
            error.add_note(f"after {time.monotonic() - began:.1f} s")
            self._failures.append(error)
        self._held.append(time.monotonic() - began)

    def _note_loss(self) -> None:
        self._lost_at.append(datetime.now(UTC).strftime(STAMP))

    def _blocking(self) -> None:
        client = self._scene.remote(self._scene.sockets()[:1])
        with client, client.lock("held-blocking", ttl=TTL, on_lost=self._note_loss):
            self._holding += 1
            self._stop.wait()

    async def _asyncio(self) -> None:
        client = self._scene.remote(self._scene.sockets()[-1:], AsyncClient)
        async with client, client.lock("held-asyncio", ttl=TTL, on_lost=self._note_loss):
            self._holding += 1
            while not self._stop.is_set():  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    def check(self, tally) -> None:
        """Raise a Violation if a lock was lost."""
        for error in self._failures:
            if isinstance(error, LockLost):
                when = " and ".join(self._lost_at)
                raise Violation("lock", f"with a majority reachable, {error} ({when})") from error
            raise error
        tally.kept_seconds = sum(self._held)


class _Alone:
    """A fault that begins only when all nodes have recovered from the one before."""

    alone = True

    def begin(self) -> None:
        self.wait_for_all()
        super().begin()

    def wait_for_all(self) -> None:
        # Writes go on while the last victim still starts; a second one would leave no majority.
        def are_in_sync() -> bool:
            self.scene.check_alive()
            statuses = self.scene.statuses()
            leaders = {status.leader for status in statuses.values()}
            if len(statuses) < len(self.scene.nodes) or len(leaders) > 1 or 0 in leaders:
                return False
            return statuses[leaders.pop()].health.tolerance >= self.minority()

        wait_for("all nodes to be in sync with one leader", are_in_sync)


class _Lasting(_Alone):
    """Some of these faults last longer than a lease, so only moving on keeps the lock."""

    @property
    def hold(self) -> float:
        return self.rng.choice((1.0, 3.0, TTL + 2.0))


class ClientsCutOff(_Lasting, faults.Links):
    """The clients' packets to and from one node are dropped."""

    name = "clients cut off from one node"
    weight = 3.0

    def links(self):
        return between([CLIENTS], [self.one()])


class ClientsReset(ClientsCutOff):
    """One node's host resets the clients' connections."""

    name = "clients reset by one node"
    weight = 1.0
    mode = RESET


class HostGone(_Lasting, faults.Links):
    """All packets of one node's host are dropped."""

    name = "host cut off from all"
    weight = 3.0

    def links(self):
        return between([self.one()], [*self.ids(), CLIENTS])


class ClientLoss(_Lasting, faults.Links):
    """A part of all packets between clients and nodes is dropped, each way."""

    name = "clients lose packets"
    weight = 3.0

    def links(self):
        return between([CLIENTS], self.ids())

    def begin(self) -> None:
        self.wait_for_all()
        part = self.rng.choice((0.02, 0.1, 0.2))
        self.note = f"{part:.0%}"
        self.scene.network.rule(self.links(), LOSSY, part)


def kinds() -> list[type[faults.Fault]]:
    """Return the faults that leave a majority reachable."""
    of_nodes = (faults.Kill, faults.KillLeader, faults.Pause, faults.PauseLeader, faults.Isolate)
    lasting = [type(kind.__name__, (_Lasting, kind), {"weight": 2.0}) for kind in of_nodes]
    transfer = type("Transfer", (_Alone, faults.Transfer), {})
    return [*lasting, transfer, ClientsCutOff, ClientsReset, HostGone, ClientLoss]
