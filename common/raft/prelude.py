"""The names that most programs need, for ``from raft.prelude import *``."""

from raft.config import Config as Config, ReadOnlyOption as ReadOnlyOption
from raft.core import Raft as Raft
from raft.eraftpb import (
    ConfChange as ConfChange,
    ConfChangeType as ConfChangeType,
    ConfState as ConfState,
    Entry as Entry,
    EntryType as EntryType,
    HardState as HardState,
    Message as Message,
    MessageType as MessageType,
    Snapshot as Snapshot,
    SnapshotMetadata as SnapshotMetadata,
)
from raft.progress import Progress as Progress
from raft.raw_node import (
    Peer as Peer,
    RawNode as RawNode,
    SnapshotStatus as SnapshotStatus,
    Status as Status,
    StatusRef as StatusRef,
)
from raft.read_only import ReadState as ReadState
from raft.ready import Ready as Ready
from raft.storage import RaftState as RaftState, Storage as Storage

__all__ = [name for name in dir() if not name.startswith("_")]
