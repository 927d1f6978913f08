"""Members that apply something wrong, and links that damage bytes. The checks, by their ids:

``contained``
    Five seconds after a majority could compare, a wrong member gives no answer, no backup and no
    snapshot, and says that it may not serve. That lasts until its state is replaced.
``spread``
    A state that a voter has contradicted for five seconds does not replace the state of a sound
    member, unless no write could be committed without that member.
``sound``
    A member whose state was never wrong is never outvoted.
``repair``
    Following the advice gives every member the right state.

Whether members could compare is decided here, from the links and the states, not by their code.
"""

from __future__ import annotations

from functools import partial
from itertools import permutations

from google.protobuf.message import DecodeError

from raftd.transport.checksums import SealedDecoder, seal_frame
from raftwire.errors import Code
from raftwire.limits import PEER_FRAME_BYTES_MAX
from raftwire.peer import PeerFrame
from tests.harness.checkers import has_majority
from tests.harness.disk import KEEP_ALL
from tests.simulation.combined.failpoints import FAILPOINTS, Interruption
from tests.simulation.combined.hosts import REBOOT_MS, cut_power
from tests.simulation.combined.mechanism import Mechanism
from tests.simulation.engine.events import CALL
from tests.simulation.operating.commands import ask

_DUE_MS = 5000.0
_REPORTS_MS = 2000.0
"""The time for the next reports, when only a change of voters makes the witnesses a majority."""
_LOOK_MS = 250.0
_ALWAYS = 10**9


class Containment:
    """Follows who could compare with whom, and checks what wrong members do."""

    def __init__(self, run):
        self._run, self._world = run, run.world
        self.due = set()  # The wrong members that must be contained by now.
        self._since = {}  # For a wrong member and a sound voter: since when they can compare.
        self._copied = {}  # Members whose state is a copy that not all others have agreed with.
        self._in_step_since = 0.0
        self._incarnations = {}
        self._voter_sets = {}  # Each with the last look at which it needed a majority.
        self._present = set()  # The members that ran undisturbed at the last look.

    def begin(self):
        self._run.at(_LOOK_MS, CALL, self.begin)
        self._settle_copies()
        if self._world.has_gone_wrong:
            self._look()

    def forget(self, node):
        """A node has lost synced writes, so also what it knew of itself."""
        self.due.discard(node.id)
        self._copied[node.id] = self._in_step_since = self._run.now

    def state_copied(self, node):
        self._copied[node.id] = self._in_step_since = self._run.now
        self.due.discard(node.id)
        self._since = {pair: at for pair, at in self._since.items() if node.id not in pair}

    def _able(self):
        """Return the members that run undisturbed, in the present configuration."""
        run, checker = self._run, self._world.checker
        able = set()
        for node_id in run.responsive(checker.conf.members() & self._world.nodes.keys()):
            node = self._world.nodes[node_id]
            same = self._incarnations.get(node_id) == node.incarnation
            self._incarnations[node_id] = node.incarnation
            if same and node_id not in run.rates and checker.views[node_id].conf == checker.conf:
                able.add(node_id)
        return able

    def _linked(self, ids):
        nodes = self._world.nodes
        return all(
            (a, b) not in self._run.cut and nodes[a].outbound.reachable(b)
            for a, b in permutations(ids, 2)
        )

    def _settle_copies(self):
        world, self._present = self._world, self._able()
        members = world.checker.conf.members()
        in_step = self._present == members and self._linked(members)
        # A member that has not reached the index of a copy cannot have agreed with it.
        copies = (world.nodes[i].began_at for i in self._copied.keys() & members)
        needed = max(world.checker.committed - 20, 0, *copies)
        if not in_step or any(
            world.nodes[i].wrong_since() or world.nodes[i].applied < needed for i in members
        ):
            self._in_step_since = self._run.now
        elif self._run.now > self._in_step_since + _DUE_MS:
            self._copied.clear()

    def _look(self):
        run, world, now = self._run, self._world, self._run.now
        conf, since = world.checker.conf, {}
        self._voter_sets |= dict.fromkeys(conf.quorums(), now)
        wrong = {node.id: node.wrong_since() for node in world.nodes.values() if node.up}
        for node_id, index in wrong.items():
            node = world.nodes[node_id]
            if not index:
                self.due.discard(node_id)
                if node.consensus.cluster.outvoted_at and node_id not in world.has_gone_wrong:
                    raise run.violation("sound", f"node {node_id} is sound, but outvoted")
                continue
            for voter in self._present & frozenset().union(*conf.quorums()):
                sound = not wrong[voter] and not world.nodes[voter].consensus.cluster.outvoted_at
                compares = node_id in self._present and self._linked((node_id, voter))
                if sound and compares and world.nodes[voter].applied >= index:
                    since[node_id, voter] = self._since.get((node_id, voter), now)
        self._since = since
        for node_id in filter(wrong.get, wrong):
            witnesses = self._contradicting(node_id) - self._copied.keys()
            indexes = {world.nodes[one].applied for one in witnesses}
            began_at = world.nodes[node_id].began_at  # It has no earlier digest to compare.
            if any(at >= began_at and self._is_majority_at(at, witnesses) for at in indexes):
                world.checker.count("contained", node_id not in self.due)
                self.due.add(node_id)
            if node_id in self.due and world.nodes[node_id].why_not_serving() is None:
                self.answers(world.nodes[node_id], "a probe")

    def _is_majority_at(self, index, witnesses):
        """Return whether a majority has a digest at ``index``. None is kept across a start."""
        nodes = self._world.nodes
        able = {one for one in witnesses if nodes[one].began_at <= index <= nodes[one].applied}
        recent = [ids for ids, at in self._voter_sets.items() if at > self._run.now - _REPORTS_MS]
        return len(able) > 1 and has_majority(recent, able)

    def _contradicting(self, node_id):
        """Return the sound voters that a wrong member could compare with for five seconds."""
        longest = self._run.now - _DUE_MS
        return {v for (wrong, v), at in self._since.items() if wrong == node_id and at <= longest}

    def answers(self, node, whom):
        """A wrong member answers."""
        if node.id in self.due:
            raise self._run.violation("contained", f"node {node.id} is wrong, but answers {whom}")
        self._world.checker.count("wrong_answer_in_time")

    def sends_state(self, sender, receiver, is_wrong):
        """A member begins to send a snapshot, which may be from before it went wrong."""
        if not sender.wrong_since() or receiver.wrong_since():
            return
        self.answers(sender, "with a snapshot")
        # As of now: one that has failed since the last look commits no write.
        running = self._run.responsive(self._contradicting(sender.id) - {receiver.id})
        others = {other for other in running if self._linked((sender.id, other))}
        # Nor does one whose next entry neither the sender nor a possible successor has.
        logs = {one: self._world.nodes[one].raft.raft_log for one in {sender.id, *others}}
        in_sync = (log for log in logs.values() if log.last_index() >= logs[sender.id].committed)
        first = min(log.first_index() for log in in_sync)
        others = {other for other in others if logs[other].last_index() + 1 >= first}
        quorums = self._world.checker.conf.quorums()
        overwrites = is_wrong and receiver.applied
        if others and overwrites and has_majority(quorums, {sender.id, *others}):
            told = f"node {sender.id} differs from {sorted(others)}, but overwrites {receiver.id}"
            raise self._run.violation("spread", told)


class WrongMembers(Mechanism):
    """A minority applies something wrong, once or from then on, and the operator repairs it."""

    _trap = None  # A node, and the failpoint at which its repair is interrupted.

    def is_in_force(self):
        return any(node.wrong_since() for node in self.running())

    def before_storm(self):
        if self.rng.random() < 0.7:
            self._go_wrong()
            self.run.wait(self.rng.choice((500.0, 2000.0, 7000.0)))

    def strike(self):
        wrong = [node for node in self.running() if node.wrong_since()]
        if not wrong or self.rng.random() < 0.2:
            self._go_wrong()
            return
        node, chance = self.rng.choice(wrong), self.rng.random()
        if chance < 0.3:
            self.run.tell(f"backup at {node.id}")
            self.run.ask(node.id, 3.0, partial(self._saved, node), snapshot_save={})
        elif chance < 0.6:
            self.run.tell(f"campaign at {node.id}")
            if (leader := self.world.leader()) in self.running():
                self.world.operate(leader.id, "transfer", node.id)
        else:
            node.mistakes *= self.rng.random() < 0.3
            self.run.tell(f"repair {node.id}")
            self.run.ask(node.id, 10.0, repair={})

    def _go_wrong(self):
        node, nodes = self.some_node(), self.world.nodes.values()
        wrong = self.world.faulty()
        # One that a snapshot has put right stays outvoted, and no witness, until its repair.
        wrong |= {one.id for one in nodes if one.up and one.consensus.cluster.outvoted_at}
        if node is None:
            return
        voters = self.world.checker.conf.quorums()
        if has_majority(voters, frozenset().union(*voters) - wrong - {node.id}):
            node.mistakes = self.rng.choice((1, _ALWAYS))
            self.run.tell(f"node {node.id} goes wrong{' once' * (node.mistakes == 1)}")

    def _saved(self, node, answer):
        if answer.response is None:
            self.world.checker.count("backup_refused", answer.error.code == Code.OUTVOTED)
        elif 0 < node.wrong_since() <= answer.response.snapshot_save.snapshot.index:
            self.run.containment.answers(node, "a backup")

    def calm(self):
        for node in self.world.nodes.values():
            node.mistakes = 0

    def check(self):
        run, world = self.run, self.world
        if not world.has_gone_wrong:
            return
        run.wait(_DUE_MS + 2000.0)
        outvoted = [node for node in self._members() if node.consensus.cluster.outvoted_at]
        if outvoted and self.rng.random() < 0.4:
            self._interrupt_repair(self.rng.choice(outvoted))
        members = self._members()
        for node in members:
            # One that has got the right state may still be outvoted, as after a crash.
            if node.wrong_since() or node.consensus.cluster.outvoted_at:
                self._follow_advice(node, members)

    def _members(self):
        """Return the members that run. A removed node cannot be repaired."""
        world = self.world
        return [world.nodes[i] for i in self.run.responsive(world.checker.conf.members())]

    def _interrupt_repair(self, node):
        """Let a member die in its repair, and start it again: the advice must still help."""
        run = self.run
        self._trap = node, self.rng.choice(list(FAILPOINTS))
        run.tell(f"repair {node.id}")
        answer = ask(self.world, node.id, 30.0, repair={})
        run.wait(30_500.0, lambda: answer.has_come() or not node.up)
        self._trap = None
        if not node.up:
            run.wait(REBOOT_MS + 1.0)
            run.revive(node.id)
        run.wait(_DUE_MS + 2000.0)

    def at_failpoint(self, node, name):
        if (node, name) == self._trap:
            keep = self.rng.choice((KEEP_ALL, 0, 1, 2))
            self.run.tell(f"power cut at {node.id} at {name}")
            raise Interruption(node, name, partial(cut_power, self.run, node, keep))

    def _follow_advice(self, node, members):
        run = self.run
        due = node.id in run.containment.due or not node.wrong_since()
        sound = [other for other in members if not other.wrong_since()]
        reasons = node.health().reasons
        if sound and not {"outvoted", "data_differs"} & {reason.cause for reason in reasons}:
            raise run.violation("contained", f"node {node.id} is wrong, but says only {reasons}")
        if not node.consensus.cluster.outvoted_at:
            self.world.checker.count("dispute")
            return
        answer = run.request(node.id, 30.0, repair={})
        run.tell(f"repair {node.id}: {answer.error or 'done'}")
        if answer.response is None:
            if due and node.witnesses.majority():
                raise run.violation("repair", f"node {node.id} is not repaired")
        elif node.wrong_since() or node.why_not_serving():
            raise run.violation("repair", f"node {node.id} is reported as repaired, but is not")
        else:
            self.world.checker.count("repaired")


class DamagedBytes(Mechanism):
    """A bit is changed in some of the next frames."""

    _frames = 0

    def strike(self):
        self.run.tell("links damage bytes")
        self._frames = self.rng.choice((3, 10, 30))

    def calm(self):
        self._frames = 0

    def damages(self):
        """Return whether the next frame is damaged."""
        hit = self._frames > 0 and self.rng.random() < 0.3
        self._frames -= hit
        return hit

    def received(self, data):
        """Return the frame that the receiver takes for a damaged one; None if it notices."""
        sent = bytearray(seal_frame(data))
        sent[self.rng.randrange(len(sent))] ^= 1 << self.rng.randrange(8)
        frames = SealedDecoder(PEER_FRAME_BYTES_MAX, 0, lambda *_: None).feed(bytes(sent))
        self.world.checker.count("frame_damaged")
        try:
            return PeerFrame.FromString(frames[0]) if frames else None
        except DecodeError:
            return None
