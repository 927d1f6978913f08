"""The former module of `ReadOnlyOption`, which is now in `raft.config`."""

from raft.config import ReadOnlyOption as ReadOnlyOption
