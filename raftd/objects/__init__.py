"""Replicated objects: Python objects whose methods run on every member.

Each folder imports only those before it:

format/   values, rows, calls, batches and failures, as they are stored and sent
state/    an object's state in memory, and the transaction in which a method changes it
calling/  the decorators; a call goes to a link, is repeated after a failure, and is watched
apply/    the state machine: it applies committed calls, stores their rows, and loads them again

Beside them are the public classes. A call starts in calling/methods.py, is proposed by
embed/ or sent by client.py (proxy.py), and is applied by apply/machine.py.
"""

from raftd.objects.calling.delivery import Delivery
from raftd.objects.calling.methods import BoundMethod, call_version, readonly, replicated
from raftd.objects.calling.watch import Change, ChangesLost, Watch
from raftd.objects.client import ObjectClient
from raftd.objects.counter import ReplicatedCounter
from raftd.objects.dict import ReplicatedDict
from raftd.objects.format.declaration import storable
from raftd.objects.format.failures import MethodFailed
from raftd.objects.object import Replicated
from raftd.objects.queue import QueueEmpty, ReplicatedQueue
from raftd.objects.set import ReplicatedSet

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
    "storable",
]
