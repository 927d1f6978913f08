"""Raft for Python, without I/O: your program supplies the clock, the disk and the network.

**Creating a node.** A `RawNode` needs a `Config` and a `Storage`. `MemStorage` is one in memory,
for tests and experiments; a real node needs one on disk.

>>> from raft import Config, MemStorage, RawNode
>>> config = Config(id=1)                # Defaults, and what we change.
>>> config.validate()                    # RawNode does so too; this finds mistakes earlier.
>>> storage = MemStorage.new_with_conf_state(([1], []))     # Voters and learners.
>>> node = RawNode(config, storage)
>>> node.raft.become_candidate()         # Make it lead its cluster of one.
>>> node.raft.become_leader()

**Ticking.** Call `tick` at regular intervals, such as 100 ms, to advance time. Here a queue
stands for whatever else wakes your program.

>>> import queue, time
>>> inbox = queue.Queue()
>>> interval = 0.01                      # Seconds between two ticks.
>>> next_tick, ticks = time.monotonic() + interval, 0
>>> while ticks < 3:                     # A real program never ends this loop.
...     try:
...         message = inbox.get(timeout=max(0.0, next_tick - time.monotonic()))
...     except queue.Empty:
...         pass
...     if time.monotonic() >= next_tick:
...         next_tick += interval
...         _ = node.tick()
...         ticks += 1

**Proposing and stepping.** `propose` asks to append data; `step` handles a peer's message. A
client gets its answer when the entry is applied, so store it under an id that travels in the
proposal. What happens in between is the next section.

>>> callbacks = {}
>>> def handle(message):
...     kind, *rest = message
...     if kind == "propose":
...         request_id, callback = rest
...         callbacks[request_id] = callback
...         node.propose(b"", bytes([request_id]))
...     elif kind == "raft":
...         node.step(rest[0])
>>> handle(("propose", 1, lambda: print("request 1 is applied")))

**The Ready loop.** While `has_ready()`, take a `Ready` and carry it out in seven steps, the last of
which is to advance it. `describe(ready)` says in words what one asks for.

>>> from raft.eraftpb import EntryNormal
>>> outbox = []
>>> def apply(entry):
...     if entry.entry_type != EntryNormal:      # A change of membership.
...         with storage.wl() as store:
...             store.set_conf_state(node.apply_conf_entry(entry))
...     elif entry.data:                         # Empty: the new leader's own entry.
...         callbacks.pop(entry.data[0], lambda: None)()
>>> def on_ready():
...     ready = node.ready()
...     outbox.extend(ready.messages)            # 1. These need not wait for the write.
...     with storage.wl() as store:
...         if ready.snapshot is not None:       # 2. The snapshot, in place of log and state.
...             store.apply_snapshot(ready.snapshot)
...         store.append(ready.entries)          # 3. New entries; not committed yet.
...         if ready.hard_state is not None:     # 4. Term, vote, commit index; then sync.
...             store.set_hardstate(ready.hard_state)
...     outbox.extend(ready.persisted_messages)  # 5. Votes and acknowledgements: after the write.
...     for entry in ready.committed_entries:    # 6. Apply, in order; remember how far.
...         apply(entry)
...     node.advance(ready)                      # 7. Ready for the next one.
>>> while node.has_ready():
...     on_ready()
request 1 is applied

With a slow disk, use `advance_append_async` and `on_persist_ready` instead of `advance`: then
replication, disk and state machine overlap. The manual page raft(7) shows how. The crate's
loop of six steps, which does not read `persisted_messages`, works too: they then come in the next
Ready's `messages`.

**Arbitrary membership changes** go by joint consensus (Raft section 6): the whole target is given,
and for a while the old and the new majority must both agree. Everything may change at once: add,
remove, promote, demote, replace, the leader included. Beyond what the crate does, a change can be
held in the joint state and rolled back, the next leader can be named, and learners can be promoted
when they have caught up.

>>> from raft.eraftpb import ConfChange
>>> storage = MemStorage.new_with_conf_state(([1, 2], []))
>>> node = RawNode(Config(id=1), storage)
>>> node.raft.become_candidate()
>>> node.raft.become_leader()
>>> node.raft.propose_membership_change(([1, 3], [4, 5, 6]))    # Remove 2, add 3; learn 4, 5, 6.

Later, when the Begin entry is committed and comes to be applied. `apply_conf_entry` does what
follows for any kind of change; here are its parts, as the crate names them.

>>> log = node.raft.raft_log
>>> begin = log.all_entries()[-1]
>>> node.raft.begin_membership_change(ConfChange.FromString(begin.data))
>>> node.raft.is_in_membership_change()
True
>>> sorted(node.raft.prs.voter_ids()), sorted(node.raft.prs.learner_ids())
([1, 2, 3], [4, 5, 6])
>>> log.commit_to(begin.index)
>>> node.raft.commit_apply(begin.index)      # The leader now proposes Finalize by itself.

Later, when the Finalize entry is committed and comes to be applied.

>>> finalize = log.all_entries()[-1]
>>> log.commit_to(finalize.index)
>>> node.raft.finalize_membership_change(ConfChange.FromString(finalize.data))
>>> node.raft.commit_apply(finalize.index)
>>> node.raft.is_in_membership_change(), sorted(node.raft.prs.voter_ids())
(False, [1, 3])

Keep removed nodes running until all members have applied the Finalize: a new member that does not
know yet that it is committed still needs the old majority.

Messages, entries and states are protobuf classes, in `raft.eraftpb`. All errors are `raft.Error`,
except `InvariantViolation`, after which the node must stop.
"""

import types

from raft import prelude as prelude
from raft._membership import parse_conf_change as parse_conf_change
from raft._state import SoftState as SoftState, StateRole as StateRole
from raft.config import Config as Config, ReadOnlyOption as ReadOnlyOption
from raft.core import Raft as Raft
from raft.errors import (
    CodecError as CodecError,
    Compacted as Compacted,
    ConfChangeError as ConfChangeError,
    ConfChangeReason as ConfChangeReason,
    ConfigInvalid as ConfigInvalid,
    DropReason as DropReason,
    Error as Error,
    Exists as Exists,
    InvalidState as InvalidState,
    InvariantViolation as InvariantViolation,
    Io as Io,
    LogTemporarilyUnavailable as LogTemporarilyUnavailable,
    MessageRefused as MessageRefused,
    NoPendingMembershipChange as NoPendingMembershipChange,
    NotExists as NotExists,
    NotLeader as NotLeader,
    Other as Other,
    ProposalDropped as ProposalDropped,
    RequestSnapshotDropped as RequestSnapshotDropped,
    Result as Result,
    SnapshotOutOfDate as SnapshotOutOfDate,
    SnapshotTemporarilyUnavailable as SnapshotTemporarilyUnavailable,
    StepLocalMsg as StepLocalMsg,
    StepPeerNotFound as StepPeerNotFound,
    StorageError as StorageError,
    Store as Store,
    Unavailable as Unavailable,
    ViolatesContract as ViolatesContract,
)
from raft.log_unstable import Unstable as Unstable
from raft.logger import Logger as Logger, NullLogger as NullLogger
from raft.progress import (
    CandidacyStatus as CandidacyStatus,
    Configuration as Configuration,
    Inflights as Inflights,
    Progress as Progress,
    ProgressSet as ProgressSet,
    ProgressState as ProgressState,
)
from raft.raft_log import RaftLog as RaftLog
from raft.raw_node import (
    LightReady as LightReady,
    Peer as Peer,
    RawNode as RawNode,
    SnapshotStatus as SnapshotStatus,
    Status as Status,
    StatusRef as StatusRef,
)
from raft.read_only import ReadState as ReadState
from raft.ready import Ready as Ready, describe as describe
from raft.storage import (
    GetEntriesContext as GetEntriesContext,
    MemStorage as MemStorage,
    MemStorageCore as MemStorageCore,
    RaftState as RaftState,
    Storage as Storage,
)
from raft.util import (
    INVALID_ID as INVALID_ID,
    INVALID_INDEX as INVALID_INDEX,
    NO_LIMIT as NO_LIMIT,
    is_empty_snap as is_empty_snap,
    majority as majority,
    vote_resp_msg_type as vote_resp_msg_type,
)

__all__ = [
    name
    for name, item in globals().items()
    if not name.startswith("_") and not isinstance(item, types.ModuleType)
]
