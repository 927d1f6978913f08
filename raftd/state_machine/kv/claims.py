"""An index, in memory, of the claims to locks and elections: the keys ``NAME/LEASE``.

Taking a lock reads its claims. Without the index it would read every other key below its name too.
"""

from bisect import bisect_left, insort

from raftd.state_machine.kv.records import unpack_meta


def claim_key(name: bytes, lease: int) -> bytes:
    """Return the key by which a lease claims a lock; etcd's clients use the same."""
    return b"%s/%x" % (name, lease)


class Claims:
    """The claims that exist now."""

    def __init__(self) -> None:
        # By key: the name of the lock, and the revision that created the claim.
        self._claims: dict[bytes, tuple[bytes, int]] = {}
        # By name: the revisions and keys of its claims, sorted.
        self._queues: dict[bytes, list[tuple[int, bytes]]] = {}

    def add(self, key: bytes, lease: int, record: bytes) -> None:
        """Add a key that has just got this lease, if it has the form of a claim."""
        if key.endswith(ending := claim_key(b"", lease)):
            name, created = self._claims[key] = key.removesuffix(ending), unpack_meta(record)[0]
            insort(self._queues.setdefault(name, []), (created, key))

    def discard(self, key: bytes) -> None:
        """Remove a key that has lost its lease, if it was a claim."""
        if key in self._claims:
            name, created = self._claims.pop(key)
            queue = self._queues[name]
            del queue[bisect_left(queue, (created, key))]
            if not queue:
                del self._queues[name]

    def count(self, name: bytes, max_created: int = 0) -> int:
        """Return the number of claims to a lock, created up to ``max_created``; 0: all."""
        queue = self._queues.get(name, ())
        return bisect_left(queue, (max_created + 1, b"")) if max_created else len(queue)

    def of(
        self, name: bytes, max_created: int = 0, *, limit: int = 0, descending: bool = False
    ) -> list[bytes]:
        """Return the keys that `count` counts: the holder's first, unless ``descending``."""
        queue, places = self._queues.get(name, ()), range(self.count(name, max_created))
        return [queue[at][1] for at in (places[::-1] if descending else places)[: limit or None]]
