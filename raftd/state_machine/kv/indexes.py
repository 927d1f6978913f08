"""The parts of ``kv`` that are kept in memory and grow with its data."""

from dataclasses import dataclass, field

from raftd.state_machine.interface import Reader
from raftd.state_machine.kv.leased_keys import LeasedKeys
from raftd.state_machine.kv.records import (
    DENIED,
    DENIED_END,
    LEASE,
    LEASE_END,
    REVOKING,
    REVOKING_END,
    U64,
)
from raftd.state_machine.loading import Steps, in_chunks


@dataclass(slots=True)
class Indexes:
    """See the attributes of `KvMachine`."""

    leases: dict[int, int] = field(default_factory=dict)
    lease_owners: dict[int, bytes] = field(default_factory=dict)
    revoking: set[int] = field(default_factory=set)
    denied: set[str] = field(default_factory=set)
    leased_keys: LeasedKeys = field(default_factory=LeasedKeys)


def load_indexes(reader: Reader) -> Steps[Indexes]:
    """Read them from the store."""
    found = Indexes()
    for chunk in in_chunks(reader.scan, REVOKING, REVOKING_END):
        found.revoking.update(U64.unpack_from(key, 1)[0] for key, _ in chunk)
        yield
    for chunk in in_chunks(reader.scan, LEASE, LEASE_END):
        for key, record in chunk:
            (lease,) = U64.unpack_from(key, 1)
            (found.leases[lease],) = U64.unpack_from(record)
            if owner := record[U64.size :]:
                found.lease_owners[lease] = owner
        yield
    for chunk in in_chunks(reader.scan, DENIED, DENIED_END):
        found.denied.update(key[1:].decode() for key, _ in chunk)
        yield
    yield from found.leased_keys.load(reader)
    return found
