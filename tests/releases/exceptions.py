"""The parts of a release's surface that today's code does not offer, as patterns, by section.

Nothing is added here to make a test pass: a name that was public gets an alias. Each conflict is
in man/upgrade.md with the line to change.
"""

from tests.releases import FIRST

CONFLICTS = {
    # 0.1b gave these another meaning, and one program cannot serve both releases.
    FIRST: {
        "python": [
            "raft.Config(batch_append=)",
            "raft.Config(check_quorum=)",
            "raft.Config(max_size_per_msg=)",
            "raft.Config(pre_vote=)",
        ],
        "json": ["*.health.reasons[]"],
        "protobuf": [
            "raftwire.admin.Health 3",
            "raftwire.kv.KvCommand [234]",
            "raftwire.kv.KvResult [45]",
            # The same fields under other names; Python has aliases.
            "eraftpb.ConfState 10[36]",
            "eraftpb.Message 100",
            # Between members, and members of 0.1a are refused.
            "raftwire.peer.ControlCommand 4",
            "raftwire.peer.PeerFrame [78]",
            "raftwire.peer.Query*",
            "raftwire.peer.SetClock *",
        ],
    },
}

RAISED_LIMITS = {"settings": ["limits.max_entry_bytes"]}
"""Defaults that accept all that they did, and more."""

INTERNALS = {
    # Without an underscore, but in no manual page and of no use to a program.
    "python": [
        # The wording of errors.
        "raft.*(message=)",
        "raft.*(msg_type=)",
        "raft.*(reason=)",
        "raft.*.default",
        # A protocol: a storage whose entries() takes a context is given one.
        "raft.Storage.entries",
        # Checks of invariants.
        "raft.Inflights.check",
        "raft.Unstable.check",
        # Methods that a logger once had to have.
        "raft.Logger.critical",
        "raft.Logger.error",
        # The core's inner state.
        "raft.Raft.departed_leader",
        "raft.Raft.flush_appends",
        "raft.Raft.gives_leases",
        "raft.Raft.handover_tried",
        "raft.Raft.leave_requested",
        "raft.Raft.quiet_until",
        "raft.Raft.reduce_uncommitted_size",
        "raft.Raft.transfer_elapsed",
        "raft.Raft.transfer_ticks_limit",
        # The clients' plumbing.
        "raftwire.*Client.open_connection",
        "raftwire.*Client.resumed",
        "raftwire.*Client.turn",
        "raftwire.aio.propose_many",
        "raftwire.lock.Lock",  # Its constructor.
        "raftwire.lock.take",
        "raftwire.FrameError.oversized",
        # Type variables, aliases of types and constants of a module.
        "*.[PST]",
        "raftd.embed.TIMEOUT",
        "raftd.replicated_object.Propose",
        "raftd.state_machine.ENTRY_POINT_GROUP",
        "raftwire.client.SocketPath",
    ],
}
