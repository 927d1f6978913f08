"""Whose store a data directory is, and why a node may refuse to start from one."""

import hashlib
import json
import zlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final

from raftd.storage import keys
from raftd.storage.kvstore import UNREADABLE, ColumnFamily, CorruptionError, KeyValueStore

_META: Final = ColumnFamily.META

SIDE_IDENTITY: Final = "identity"

FORMAT: Final = 2
"""The highest format of a data directory that this code reads. A directory has the format that its
cluster version needs, so that a node can go back to an earlier release until that is raised."""


class IdentityError(Exception):
    """The store is not one that this node may start from: it refuses before it does anything."""


class NotInitialized(IdentityError):
    """No node was made in this store."""


class WrongStateMachine(IdentityError):
    """The store's cluster runs another state machine."""


class LaterFormat(IdentityError):
    """A later release wrote the store; it is not damaged."""


class MissingMeta(IdentityError):
    """The records that say whose store this is are gone."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Whose store it is."""

    cluster_id: bytes  # 16 random bytes, made with the cluster.
    node_id: int  # 1 to 2^53-1; never given to another store of the same cluster.
    state_machine: str  # Registered name of the cluster's state machine.
    created_ms: int = 0  # When the store was made, milliseconds since 1970; for people.
    format: int = 1  # Version of the layout.

    def __post_init__(self) -> None:
        if len(self.cluster_id) != 16:
            raise ValueError(f"a cluster id has 16 bytes, not {len(self.cluster_id)}")
        if not 0 < self.node_id < 2**53:
            raise ValueError(f"a node id is 1 to 2^53-1, not {self.node_id}")

    def encode(self) -> bytes:
        """Return the identity as one line of JSON."""
        return encode_json({**asdict(self), "cluster_id": self.cluster_id.hex()})

    @classmethod
    def decode(cls, data: bytes, what: str) -> "Identity":
        """Return what ``encode`` was called on; LaterFormat if its format is above ``FORMAT``."""
        refuse_later_format(data, what)
        found = decode_json(data, what)
        try:
            return cls(**{**found, "cluster_id": bytes.fromhex(found["cluster_id"])})
        except UNREADABLE as error:
            raise CorruptionError(f"{what} is not an identity ({error})") from error


def refuse_later_format(identity: bytes, what: str) -> None:
    """Raise LaterFormat if an encoded identity names a format above ``FORMAT``.

    Nothing else is looked at, not even the checksum: a later release may have changed all of it.
    """
    try:
        form = json.loads(identity)["format"]
    except UNREADABLE:
        return
    if isinstance(form, int) and form > FORMAT:
        raise LaterFormat(
            f"{what} says format {form}, but this raftd knows formats up to {FORMAT}; a newer"
            " raftd wrote this store and an older one could misread it; start the newer one"
        )


def expect(
    identity: Identity, node_id: int | None = None, state_machine: str | None = None
) -> None:
    """Refuse (IdentityError) a store that is not what its node was started as; None: any."""
    if node_id is not None and identity.node_id != node_id:
        raise IdentityError(
            f"this store belongs to node {identity.node_id}, but the node was started with id"
            f" {node_id}; two ids on one log would vote twice; start it with --id"
            f" {identity.node_id}, or give another --data-dir"
        )
    if state_machine is not None and identity.state_machine != state_machine:
        raise WrongStateMachine(
            f"this store's cluster runs the state machine {identity.state_machine!r}, but"
            f" {state_machine!r} was asked for; the machine is chosen when a cluster is made; start"
            f" the node with --state-machine {identity.state_machine}"
        )


def load_identity(kv: KeyValueStore) -> Identity:
    """Return whose store it is; IdentityError if file or record is missing, or they differ."""
    side = kv.side_read(SIDE_IDENTITY)
    sealed = kv.get(_META, keys.IDENTITY)
    if side is None and sealed is None:
        raise NotInitialized(
            "no node was made in this store; there is nothing to start; bootstrap a cluster or"
            " join one"
        )
    if side is None:
        raise MissingMeta(
            "the file identity.json is gone though the database holds a node; someone"
            " removed it or copied the database alone, so the other guards may be gone too;"
            " put the file back, or remove the node from its cluster and add it again under a"
            " new id"
        )
    if sealed is None:
        raise MissingMeta(
            "the database holds no identity though identity.json names a node; its contents are"
            " lost and with them votes and entries; remove the node from its cluster and add it"
            " again under a new id"
        )
    identity = Identity.decode(side, "identity.json")
    inner = Identity.decode(keys.unseal(sealed, "the identity record"), "the identity record")
    if inner.cluster_id != identity.cluster_id:
        raise IdentityError(
            f"identity.json names cluster {identity.cluster_id.hex()}, the database beside it"
            f" cluster {inner.cluster_id.hex()}; two data directories were mixed; put the right"
            " files back"
        )
    if inner.node_id != identity.node_id:
        raise IdentityError(
            f"identity.json names node {identity.node_id}, the database beside it node"
            f" {inner.node_id}; two data directories were mixed; put the right files back"
        )
    return inner


def encode_json(values: Mapping[str, object]) -> bytes:
    """Return one line of JSON that carries its own checksum under ``crc32``."""
    body = json.dumps(values, sort_keys=True)
    return (
        json.dumps({**values, "crc32": zlib.crc32(body.encode())}, sort_keys=True).encode() + b"\n"
    )


def decode_json(data: bytes, what: str) -> dict[str, Any]:
    """Return what ``encode_json`` was given; CorruptionError, naming ``what``, if it changed."""
    try:
        values = json.loads(data)
        crc = values.pop("crc32")
        body = json.dumps(values, sort_keys=True)
    except UNREADABLE as error:
        raise CorruptionError(f"{what} cannot be read ({error})") from error
    if crc != zlib.crc32(body.encode()):
        raise CorruptionError(f"{what} does not match its checksum")
    found: dict[str, Any] = values
    return found


def check_token(kv: KeyValueStore, token: str) -> None:
    """Refuse a store that was started with another token before; remember the first one.

    An empty token is not compared. What is written is not flushed: what a crash loses is written
    again.
    """
    if not token:
        return
    mark = hashlib.sha256(f"raftd token\n{token}".encode()).digest()
    sealed = kv.get(_META, keys.TOKEN)
    if sealed is None:
        batch = kv.new_batch()
        batch.put(_META, keys.TOKEN, keys.seal(mark))
        kv.write(batch)
    elif keys.unseal(sealed, "the mark of the cluster's token") != mark:
        raise IdentityError(
            "this store belongs to a cluster with another --cluster-token; its entries mean nothing"
            " in this one; give the --data-dir of that cluster, or leave a wrong token out"
        )


class KnownData:
    """What this node remembers of the others' disks; CorruptionError if that is damaged."""

    def __init__(self, kv: KeyValueStore) -> None:
        self._kv = kv
        self._made: dict[int, int] = {}
        sealed = kv.get(_META, keys.KNOWN_DATA)
        if sealed is not None:
            what = "the record of the others' data"
            found = decode_json(keys.unseal(sealed, what), what)
            self._made = {int(node_id): made_ms for node_id, made_ms in found.items()}

    @property
    def made(self) -> Mapping[int, int]:
        """When the data of each id was made, milliseconds since 1970; grows as members are met."""
        return self._made

    def note(self, node_id: int, made_ms: int) -> None:
        """Remember a member's data, unless something is remembered of it already. Blocks.

        It is durable before anything that the member says counts: else it could lose its disk, and
        this node its memory of it, and the member's promises would be forgotten.
        """
        if not made_ms or node_id in self._made:
            return
        self._made[node_id] = made_ms
        batch = self._kv.new_batch()
        record = encode_json({str(key): value for key, value in sorted(self._made.items())})
        batch.put(_META, keys.KNOWN_DATA, keys.seal(record))
        self._kv.write(batch)
        self._kv.sync()
