"""Applies commands to the ``kv`` of whichever release is installed, and hashes the outcome.

As a program it reads commands in hexadecimal, one on each line, and prints the hash. Its
argument is the cluster version.
"""

import hashlib
import re
import sys
from types import SimpleNamespace

from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv import KvMachine

SMALL_LIMITS = {
    "DELETE_KEYS_MAX": 12,
    "TXN_COMMANDS_MAX": 12,
    "PAGE_PAIRS_MAX": 7,
    "PAGE_BYTES_MAX": 600,
    "TXN_BYTES_MAX": 3000,
    "PREVIOUS_BYTES_MAX": 700,
}
MAKE_ROOM = b"make room"


class Context:
    """The records of a machine, in a dictionary."""

    def __init__(self, cluster_version=1):
        self.records = {}
        self.index, self.term = 0, 1
        self.settings = SimpleNamespace(
            cluster_version=cluster_version, history_count=0, history_bytes=0, history_age_ms=0
        )
        self.get, self.put = self.records.get, self.records.__setitem__
        self.scanned = 0

    def scan(self, start=b"", end=None, *, limit=0, reverse=False):
        found = [pair for pair in self.records.items() if start <= pair[0] < (end or b"\xff")]
        return map(self._count, sorted(found, reverse=reverse)[: limit or None])

    def _count(self, pair):
        self.scanned += 1
        return pair

    def delete(self, key):
        self.records.pop(key, None)

    def delete_range(self, start, end):
        for key, _ in list(self.scan(start, end)):
            del self.records[key]


def limit_modules():
    """Yield each module of ``kv`` with the name and the small value of a limit that it uses."""
    for name, module in list(sys.modules.items()):
        if name.startswith("raftd.state_machine.kv"):
            yield from ((module, k, v) for k, v in SMALL_LIMITS.items() if hasattr(module, k))


def replay(commands, cluster_version=1):
    """Return a hash of every result, refusal and stored record, and the texts of the refusals."""
    machine, context, total, refusals = KvMachine(), Context(cluster_version), hashlib.sha256(), []
    machine.open(context)
    for command in commands:
        context.index += 1
        try:
            if command == MAKE_ROOM:
                machine.make_room(context)
            else:
                total.update(b"applied" + machine.apply(context, command))
        except CommandRefused as error:
            # If a delete covers several keys that were put, 0.1b names any one of them.
            total.update(b"refused" + re.sub(r"b'(\w+)' twice", "", str(error)).encode())
            refusals.append(error)
        if context.index % 50 == 0:
            machine.finish(context)
            total.update(repr(sorted(context.records.items())).encode())
    return total.hexdigest(), refusals


if __name__ == "__main__":
    for module, name, value in limit_modules():
        setattr(module, name, value)
    print(replay(map(bytes.fromhex, sys.stdin), *map(int, sys.argv[1:]))[0])
