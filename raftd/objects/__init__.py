"""Replicated objects: Python objects whose methods run on every member.

A call takes this path:

methods.py      the decorators; a call becomes a `Call` (calls.py, codec.py), which goes to a link
link.py         local.py runs it here; embed/ proposes it to a node; client.py sends it to a socket
batch.py        concurrent calls share a log entry; retries.py repeats a call after a failure
machine.py      applies a committed entry, with executor.py; at cluster version 1 with version1.py
runner.py       runs the method on a working copy, in a transaction (transaction.py, views.py)
persist.py      stores the rows that changed (tables.py); loader.py reads them after a restart
publish.py      updates the program's objects and notifies watchers (state.py, history.py, watch.py)

queries.py answers the reads of other processes, and listing.py reads whole collections.
"""

from raftd.objects.client import ObjectClient
from raftd.objects.counter import ReplicatedCounter
from raftd.objects.delivery import Delivery
from raftd.objects.dict import ReplicatedDict
from raftd.objects.failures import MethodFailed
from raftd.objects.methods import BoundMethod, call_version, readonly, replicated
from raftd.objects.object import Replicated
from raftd.objects.queue import QueueEmpty, ReplicatedQueue
from raftd.objects.set import ReplicatedSet
from raftd.objects.watch import Change, ChangesLost, Watch

__all__ = [
    "BoundMethod",
    "Change",
    "ChangesLost",
    "Delivery",
    "MethodFailed",
    "ObjectClient",
    "QueueEmpty",
    "Replicated",
    "ReplicatedCounter",
    "ReplicatedDict",
    "ReplicatedQueue",
    "ReplicatedSet",
    "Watch",
    "call_version",
    "readonly",
    "replicated",
]
