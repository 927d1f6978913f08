"""The released import path of `raftd.objects`."""

from raftd.objects import (
    MethodFailed,
    Replicated,
    ReplicatedCounter,
    ReplicatedDict,
    ReplicatedQueue,
    replicated,
)

__all__ = [
    "MethodFailed",
    "Replicated",
    "ReplicatedCounter",
    "ReplicatedDict",
    "ReplicatedQueue",
    "replicated",
]
