"""An index, in memory, of the claims to locks and elections: the keys ``NAME/LEASE``.

Taking a lock reads its claims. Without the index it would read every other key below its name too.
"""

from raftd.state_machine.interface import Reader
from raftd.state_machine.kv.records import ATTACHED, ATTACHED_END, KEY, U64, unpack_meta


def claim_key(name: bytes, lease: int) -> bytes:
    """Return the key by which a lease claims a lock; etcd's clients use the same."""
    return b"%s/%x" % (name, lease)


class Claims:
    """The claims that exist now.

    Attributes:
        names: The name of the lock, by the key of each claim.
    """

    def __init__(self) -> None:
        self.names: dict[bytes, bytes] = {}
        self._created: dict[bytes, dict[bytes, int]] = {}  # By name, then by key.

    def open(self, reader: Reader) -> None:
        """Find the claims among the keys that have a lease."""
        self.names.clear()
        self._created.clear()
        for attached, _ in reader.scan(ATTACHED, ATTACHED_END):
            key, (lease,) = attached[1 + U64.size :], U64.unpack_from(attached, 1)
            if key.endswith(claim_key(b"", lease)) and (record := reader.get(KEY + key)):
                self.note(key, record)

    def note(self, key: bytes, record: bytes) -> None:
        """Note the new record of a key; that of a deleted one has no lease."""
        created, _, _, lease = unpack_meta(record)
        if lease and key.endswith(ending := claim_key(b"", lease)):
            name = self.names[key] = key.removesuffix(ending)
            self._created.setdefault(name, {})[key] = created
        elif key in self.names:
            name = self.names.pop(key)
            del self._created[name][key]
            if not self._created[name]:
                del self._created[name]

    def of(self, name: bytes, max_created: int = 0) -> list[bytes]:
        """Return the keys that claim a lock, the holder's first; ``max_created`` 0: all."""
        claims = sorted((created, key) for key, created in self._created.get(name, {}).items())
        return [key for created, key in claims if created <= (max_created or created)]
