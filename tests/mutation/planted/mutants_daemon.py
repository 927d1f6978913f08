"""Planted bugs of the daemon: leases, transactions, full disks, addresses, and outsiders."""

from __future__ import annotations

from tests.mutation.planted.mutants import plant

_ENGINE = {"mode": "engine"}
_LEASES = {"mode": "engine", "leases": True, "clients": 5, "think_ms": 20.0, "steps": 6000}
_DEPOSED = {
    **_LEASES,
    "voters": 3,
    "learners": 0,
    "spares": 0,
    "check_quorum": False,
    "lease_reads": False,
    "outage_ms": (300.0, 1500.0),
    "faults": {"isolate_leader": 300.0},
}

plant(
    "lease-forgotten-by-a-snapshot",
    "a node that is restarted, or receives a snapshot, knows no leases any more",
    "I13 I12 lease",
    (
        "raftd.state_machine.kv.machine:KvMachine.open",
        "= found.leases,",
        "= {},",
    ),
    needs=_LEASES,
)
plant(
    "lease-renewed-by-an-old-leader",
    "a lease is renewed by a node that only thinks that it leads",
    "lease",
    (
        "raftd.service.leases:LeaseRequest.start",
        "node.read(client, 0, None, seconds)",
        "client.read_ready(0, 0, None)",
    ),
    needs=_DEPOSED,
)
plant(
    "lease-without-new-time",
    "a leader that is elected again goes on with the times of its former term",
    "lease",
    (
        "raftd.duties.lease_expiry:LeaseKeeper._begin",
        "else now + ttl * second",
        "else self._former.get(lease, now + ttl * second)",
    ),
    (
        "raftd.duties.lease_expiry:LeaseKeeper._begin",
        "self._term, self._began = term, now",
        "self._term, self._began = term, now\n"
        "    self._former = self._ends or getattr(self, '_former', {})",
    ),
    needs=_DEPOSED,
)
plant(
    "lease-deadline-survives-a-renewal",
    "a renewal leaves the recorded deadline, at which the next leader ends the lease",
    "lease",
    (
        "raftd.duties.lease_expiry:LeaseKeeper.renew",
        "if lease in deadlines or lease in self._recording:",
        "if False:",
    ),
    needs={**_DEPOSED, "holds_version": 0, "faults": {"transfer": 60.0}},
)
plant(
    "lease-ended-by-a-former-leader",
    "the end of a lease is applied though a later leader has given it new time",
    "I12 lease",
    (
        "raftd.state_machine.kv.machine:KvMachine._revoke",
        "if revoke.term not in (0, context.term):",
        "if False:",
    ),
    needs=_DEPOSED,
)
plant(
    "transaction-split-by-a-crash",
    "what a batch of commands has changed is written in two pieces",
    "I13 I12",
    (
        "raftd.state_machine.write_buffer:Records.flush",
        "batch.put_all(self._family, puts)",
        "first = type(batch)()\n    first.put_all(self._family, puts[:1])\n"
        "    self._kv.write(first)\n    batch.put_all(self._family, puts[1:])",
    ),
    needs={**_ENGINE, "crash_place": "after_write", "more_faults": {"crash_at_point": 60.0}},
)
plant(
    "full-leader-stays",
    "a leader without room refuses writes, and does not hand over",
    "liveness",
    ("raftd.duties.handover:Handover._transfer", "if not target or", "if True or"),
    needs={**_ENGINE, "fills": True, "voters": 3},
)
_FULL = {**_ENGINE, "quota": 200_000, "large_share": 0.5, "think_ms": 2.0}
plant(
    "full-disk-refuses-deletes",
    "the way out of the alarm needs what the alarm forbids",
    "alarm",
    (
        "raftd.state_machine.kv.machine:KvMachine.frees_space",
        "return commands.needs_no_space(commands.parse_command(command))",
        "return False",
    ),
    needs=_FULL,
)
plant(
    "full-disk-keeps-the-history",
    "what deleted keys held stays in the history for watchers, so the alarm never ends",
    "liveness",
    ("raftd.duties.leader:LeaderDuties.make_room", "if full and", "if False and"),
    needs=_FULL,
)
plant(
    "members-sought-where-agreed",
    "members that have all moved look for each other where they were",
    "liveness",
    (
        "raftd.membership.addresses:AddressBook._candidates",
        'self.reported.get(node_id, ""), self._given.get(node_id, "")',
        '"", ""',
    ),
    needs={**_ENGINE, "more_faults": {"move": 300.0}},
)
plant(
    "revisions-given-again",
    "after a restored snapshot revisions are used a second time",
    "I13",
    (
        "raftd.state_machine.kv.machine:KvMachine.restored",
        "self.history.skip(context, self.revision)\n    self.revision = self.history.last",
        "pass",
    ),
    needs={**_ENGINE, "compact_keep": 0, "more_faults": {"compact": 50.0, "crash": 200.0}},
)
_PORT = {**_DEPOSED, "max_pending": 10_000, "more_faults": {"remote": 5.0}}
plant(
    "port-read-not-confirmed",
    "the client port answers a linearizable range from the state that its node has",
    "I11",
    ("raftd.etcd.call:EtcdCall.read", "if stale and consensus.cluster.has_data:", "if True:"),
    needs=_PORT,
)
plant(
    "port-watch-begins-late",
    "a watch misses what changes between its first answer and its registration",
    "I13",
    ("raftd.etcd.watches:WatchStream._reader_for", "now + 1", "now + 2"),
    needs=_PORT,
)
plant(
    "port-progress-ahead",
    "a watcher is told the revision of the store, whose changes it has not been sent",
    "I13",
    ("raftd.etcd.watches:WatchStream._send_events", "header, up_to", "header, up_to + 1"),
    needs=_PORT,
)
plant(
    "port-repeats-transactions",
    "a transaction with an unknown outcome is repeated, and then finds its own changes",
    "I5 I12",
    (
        "raftd.etcd.call:EtcdCall.propose",
        "request = self.request()",
        "request, self._proposed = self.request(), command",
    ),
    (
        "raftd.etcd.call:EtcdCall.request_failed",
        "if self._may_repeat(error):",
        "if hasattr(self, '_proposed') and error.outcome.name == 'UNKNOWN':\n"
        "        return self.later(self.propose, self._proposed, self._then)\n"
        "    if self._may_repeat(error):",
    ),
    needs=_PORT,
)
_OUTSIDER = {"check_quorum": True, "more_faults": {"outsider": 20.0}}
plant(
    "outsider-followed",
    "a node that was never a member ends the term of a leader",
    "outsider I1 I3",
    ("raft._state:State.ignores", "node_id in members or", "True or"),
    needs={**_OUTSIDER, "mode": "core"},
)
plant(
    "outsider-elected",
    "a node that was never a member leads as soon as the leader is gone",
    "outsider I1 I3",
    (
        "raft._state:State.ignores",
        "self.ticks < self.members_alone_until or",
        "",
    ),
    needs={**_OUTSIDER, "mode": "core"},
)
plant(
    "outsider-never-followed",
    "a node never follows a leader that its configuration does not name",
    "search",
    (
        "raft._state:State.ignores",
        "self.ticks < self.members_alone_until or",
        "members or",
    ),
)
plant(
    "outsider-proposes",
    "a leader takes commands, those that administer too, from a node that is no member",
    "outsider",
    (
        "raftd.consensus.forwarded:ForwardedProposals._take_forward",
        " or peer_id not in raft.prs.progress",
        "",
    ),
    needs={**_OUTSIDER, "mode": "engine"},
)
_WIPED = {
    **_ENGINE,
    "loses_disks": True,
    "voters": 3,
    "learners": 0,
    "spares": 0,
    "faults": {"crash": 300.0},
}
plant(
    "first-start-without-the-others",
    "a majority that has lost its disks makes an empty cluster under the old id",
    "I1 I4 I8 lost",
    ("raftd.membership.peers:Peers.attach", "if self._is_new:", "if False:"),
    needs=_WIPED,
)
plant(
    "lost-data-not-noticed",
    "a member talks to one that has forgotten what it had promised",
    "lost I1 I4 I8",
    ("raftwire.peer:_judge_hello", "if known and hello.data_made_ms != known", "if False"),
    needs=_WIPED,
)
