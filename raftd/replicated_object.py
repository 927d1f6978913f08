"""The released import path of `raftd.objects`."""

from raftd.objects.counter import ReplicatedCounter
from raftd.objects.dict import ReplicatedDict
from raftd.objects.queue import ReplicatedQueue
from raftd.objects.replicated import MethodFailed, Replicated, replicated

__all__ = [
    "MethodFailed",
    "Replicated",
    "ReplicatedCounter",
    "ReplicatedDict",
    "ReplicatedQueue",
    "replicated",
]
