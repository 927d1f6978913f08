"""The keys of each lease: stored as ``ATTACHED`` records, and for small leases also in memory.

Most leases have one key. A scan for it would step over the deleted records of all ended leases
that follow, until RocksDB has compacted them away.
"""

from collections.abc import Iterable
from typing import Final

from raftd.state_machine.interface import ApplyContext, Reader
from raftd.state_machine.kv.claims import Claims, claim_key
from raftd.state_machine.kv.records import ATTACHED, ATTACHED_END, KEY, U64, keys_of
from raftd.state_machine.loading import STEP_BYTES, Steps, in_chunks

_KEYS_MAX: Final = 4
_KEY_BYTES_MAX: Final = 256
"""The keys of a lease are kept in memory until they exceed one of these, all together."""

_LOOKUP_BYTES: Final = STEP_BYTES // 32
"""What a lookup counts in a step of loading, beside its record: it may read a large neighbour."""


class LeasedKeys:
    """The keys that have a lease.

    Attributes:
        claims: Those of them that claim a lock.
    """

    def __init__(self) -> None:
        self.claims = Claims()
        # Sorted, by lease; None if they must be read from the store.
        self._keys: dict[int, tuple[bytes, ...] | None] = {}

    def load(self, reader: Reader) -> Steps[None]:
        """Load the keys and the claims into this new object."""
        for chunk in in_chunks(reader.scan, ATTACHED, ATTACHED_END):
            size = 0
            for attached, _ in chunk:
                key, (lease,) = attached[1 + U64.size :], U64.unpack_from(attached, 1)
                self._add(lease, key)
                if key.endswith(claim_key(b"", lease)) and (record := reader.get(KEY + key)):
                    self.claims.add(key, lease, record)
                    if (size := size + _LOOKUP_BYTES + len(record)) >= STEP_BYTES:
                        size = 0
                        yield
            yield

    def move(
        self, context: ApplyContext, key: bytes, record: bytes, old_lease: int, lease: int
    ) -> None:
        """Move a key from one lease to another; 0: none. ``record`` is its new record."""
        if old_lease:
            context.delete(ATTACHED + U64.pack(old_lease) + key)
            if keys := self._keys.get(old_lease):
                self._keys[old_lease] = tuple([each for each in keys if each != key])
            self.claims.discard(key)
        if lease:
            context.put(ATTACHED + U64.pack(lease) + key, b"")
            self._add(lease, key)
            self.claims.add(key, lease, record)

    def _add(self, lease: int, key: bytes) -> None:
        if (keys := self._keys.get(lease, ())) is not None:
            keys = tuple(sorted((*keys, key)))
            fits = len(keys) <= _KEYS_MAX and sum(map(len, keys)) <= _KEY_BYTES_MAX
            self._keys[lease] = keys if fits else None

    def of(self, reader: Reader, lease: int) -> Iterable[bytes]:
        """Return the keys of a lease, in order."""
        keys = self._keys.get(lease, ())
        return keys_of(reader, lease) if keys is None else keys

    def forget(self, lease: int) -> None:
        """Drop a lease that has ended; it has no keys left."""
        self._keys.pop(lease, None)
