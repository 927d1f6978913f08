"""A cluster with default timeouts, on links that behave as TCP connections do.

Nothing is lost or reordered at random. A handicap lasts until it is repaired, and the nodes take as
long to notice it as real ones.
"""

from __future__ import annotations

from functools import partial

from raft.eraftpb import MsgSnapshot
from raftwire.peer import ControlCommand
from tests.harness.disk import KEEP_ALL
from tests.harness.memory_store import FREE_BYTES
from tests.simulation.engine.events import CALL
from tests.simulation.engine.run import Run
from tests.simulation.engine.swarm import LARGE_BYTES


class HandicappedRun(Run):
    """A run whose nodes can be stopped, frozen, filled, slowed and cut off."""

    def __init__(self, *args):
        super().__init__(*args)
        self.election_ms = self.settings.election_tick * self.settings.tick_ms
        self.rates = {}  # Bytes per millisecond of the links to each slow node.
        self.full = set()
        self._closed = set()  # The cut links whose connections have timed out.
        self._busy_until = {}

    def wait(self, milliseconds, until=lambda: False):
        """Let time pass; return the result of ``until``, which ends the wait if it is true."""
        end = self.now + milliseconds
        self.at(milliseconds, CALL, lambda: None)
        self.after_step()
        self.loop(lambda: self.now >= end or until())
        return until()

    def responsive(self, ids):
        """Return the nodes among ``ids`` that run and are not frozen."""
        return [i for i in sorted(ids) if self.world.nodes[i].up and i not in self.paused]

    # -- Handicaps and their repair ------------------------------------------------------------

    def kill(self, node_id):
        self.paused.pop(node_id, None)
        self.world.crash(node_id, KEEP_ALL)

    def freeze(self, node_id):
        if self.responsive([node_id]):
            self.paused[node_id] = []
            self.world.nodes[node_id].paused = True

    def fill(self, node_id):
        self.full.add(node_id)
        self.world.nodes[node_id].kv.free = 0

    def slow_down(self, node_id):
        self.rates[node_id] = LARGE_BYTES / self.between((200.0, 600.0))

    def sever(self, links):
        """Drop all packets on these links. The connections time out a little later."""

        def time_out():
            self._closed |= links & self.cut
            self.links_change()

        self.cut |= links
        self.at(self.election_ms * self.rng.random(), CALL, time_out)

    def write_much(self):
        """Write a few large entries, which take a slow node many seconds."""
        leader = self.world.leader()
        if leader is None or leader.id in self.paused:
            return
        command = ControlCommand()
        command.noop.padding = bytes(LARGE_BYTES)
        for _ in range(self.rng.randrange(10, 30)):
            self.world.perform(leader.id, lambda node: node.engine.proposals.submit(command, 9.0))
        self.wait(200.0)

    def revive(self, node_id):
        """Start a node, or let it continue, and repair its links."""
        self.world.nodes[node_id].paused = False
        self.resume(node_id)
        self.world.start(node_id)
        self.reconnect(node_id)

    def reconnect(self, node_id):
        self.cut = {link for link in self.cut if node_id not in link}
        self._closed &= self.cut
        self.links_change()

    def free_space(self, node_id):
        self.full.discard(node_id)
        self.world.nodes[node_id].kv.free = FREE_BYTES

    def speed_up(self, node_id):
        self.rates.pop(node_id, None)

    # -- Links ---------------------------------------------------------------------------------

    def _transmit(self, from_, to, size, arrive):
        """Call ``arrive`` when all that was sent on this link before has arrived, and this."""
        if (from_, to) in self.cut or not self.world.nodes[from_].outbound.connected(to):
            return False
        self.carry(from_, to, size, arrive)
        return True

    def carry(self, from_, to, size, arrive, lost=lambda: None):
        """Carry bytes on any connection between two hosts; call ``lost`` if they do not arrive."""
        link, nodes = (from_, to), self.world.nodes
        sending = size / self.rates[to] if to in self.rates else 0.0
        sent = self._busy_until[link] = max(self.now, self._busy_until.get(link, 0.0)) + sending
        incarnation = nodes[to].incarnation

        def arrived():
            if to in self.paused:
                self.paused[to].append((False, arrived))
            elif link not in self.cut and nodes[to].incarnation == incarnation:
                nodes[to].peers.contacts.greeted(from_, self.now / 1000)
                arrive()
            else:
                lost()

        self.at(sent - self.now + self.delay[0], CALL, arrived)

    def _send(self, node, m):
        self.digest = (self.digest * 31 + m.msg_type * 7 + m.to) & 0xFFFFFFFF
        sent = self._transmit(node.id, m.to, m.ByteSize(), partial(self.world.deliver, m))
        if m.msg_type == MsgSnapshot:
            self._report_snapshot(node, m.to, ok=sent)
        elif not node.outbound.connected(m.to):
            node.peers.message_dropped(m.to)

    def _send_frame(self, from_, to, data):
        self._transmit(from_, to, len(data), partial(self.world.deliver_frame, to, from_, data))

    def _tell_links(self, node_id):
        if node_id in self.paused:
            self.paused[node_id].append((False, partial(self._tell_links, node_id)))
            return
        down = {peer.id for peer in self.world.nodes.values() if not peer.up}
        outgoing = down | {to for from_, to in self._closed if from_ == node_id}
        incoming = down | {from_ for from_, to in self._closed if to == node_id}
        self.world.perform(node_id, lambda node: node.links(outgoing, incoming))
