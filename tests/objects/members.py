"""A member without consensus: the real applier and state machine on a store in memory.

It uses only what release 0.2.0 has too, so that `tests.objects.replay` can run it there.
"""

from functools import partial

from raftd.state_machine.applier import Applier
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.log_store import FIRST_APPLIED, LogStore
from raftwire.proto.peer_pb2 import ControlCommand
from tests.objects import programs
from tests.unit.raftd import builders


class Member:
    """Applies commands to an object that ``make`` returns at each start."""

    def __init__(self, make, cluster_version):
        settings = ClusterSettings(cluster_version=cluster_version)
        self.make = make
        self._store = builders.bootstrap(machine="object", settings=settings)
        self.restart(self.checkpoint())

    def checkpoint(self):
        """Return a copy of the member's disk."""
        return self._store.kv.clone()

    def restart(self, disk):
        """Start as a new process does."""
        self.root = self.make()
        self.machine = self.root._as_state_machine()
        self.install(disk)

    def install(self, disk):
        """Load other data into the same objects, as a snapshot does."""
        self._store = LogStore.open(disk, verify_entries=0)
        self._applier = Applier(self._store, self.machine, builders.no_conf)

    @property
    def applied(self):
        """The number of commands applied."""
        return self._applier.index - FIRST_APPLIED.index

    @property
    def digest(self):
        return self._applier.digest.hex()

    def records(self):
        return list(self._applier.reader.scan())

    def apply(self, command, key=b""):
        """Return the `Applied` of the next entry."""
        return self._append(partial(builders.proposal, key=key), command)

    def raise_version(self, version):
        command = ControlCommand(set_version={"version": version, "members": [1, 2, 3]})
        self._append(builders.control, command)

    def _append(self, make_entry, command):
        store, index = self._store, self._applier.index + 1
        entries, batch = [make_entry(index, command)], store.new_batch()
        store.append(batch, entries)
        state = store.initial_state().hard_state
        state.term, state.commit = 1, index
        store.set_hard_state(batch, state)
        (applied,) = self._applier.apply(batch, entries)
        store.write(batch)
        store.sync()
        return applied


class GeneratedMember(Member):
    """A member that runs a generated program. Those of one process may run different versions."""

    def __init__(self, module, cluster_version, typed):
        self.module, self._typed = module, typed
        self.enter()
        super().__init__(lambda: self.module.Root(), cluster_version)  # noqa: PLW0108

    def enter(self):
        """Make this member's classes the declared ones."""
        if self._typed:
            programs.declare(self.module)

    def upgrade(self, module):
        """Take the new code at the next restart."""
        self.module = module
        self.enter()
