"""The identity of a data directory, and the errors that keep a node from starting on one."""

import hashlib
import json
import zlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final

from raftd.storage import keys
from raftd.storage.kvstore import UNREADABLE, UNUSABLE, ColumnFamily, CorruptionError, KeyValueStore
from raftwire.errors import in_lines

_META: Final = ColumnFamily.META

SIDE_IDENTITY: Final = "identity"

FORMAT: Final = 4
"""The highest data format that this code reads. A directory only gets the format that its cluster
version needs, so a node can be rolled back to an earlier release until that version is raised.
"""

MIXED: Final = "two data directories were mixed; put the right files back"


class IdentityError(Exception):
    """The node must not start on this store. Raised before anything is changed."""


class NotInitialized(IdentityError):
    """The store has not been initialized for a node."""


class WrongStateMachine(IdentityError):
    """The store's cluster runs another state machine."""


class LaterFormat(IdentityError):
    """A later release wrote the store. It is not damaged."""


class MissingMeta(IdentityError):
    """The store's identity or other required metadata is missing."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The cluster and the node that a store belongs to."""

    cluster_id: bytes  # 16 bytes, fixed when the cluster is created.
    node_id: int  # 1 to 2^53-1; never reused within a cluster.
    state_machine: str  # Registered name of the cluster's state machine.
    created_ms: int = 0  # Unix time in milliseconds; peers use it to notice a replaced store.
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
        """Parse an identity; raise LaterFormat if its format is above ``FORMAT``."""
        refuse_later_format(data, what)
        found = decode_json(data, what)
        try:
            return cls(**{**found, "cluster_id": bytes.fromhex(found["cluster_id"])})
        except UNREADABLE as error:
            raise CorruptionError(f"{what} is not an identity ({error})") from error


def refuse_later_format(identity: bytes, what: str) -> None:
    """Raise LaterFormat if an encoded identity has a format above ``FORMAT``.

    Nothing else is checked, not even the checksum: a later release may have changed any of it.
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
    """Raise IdentityError if the store has another node id or state machine. None matches any."""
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
    """Return a store's identity; raise IdentityError if its file and its record do not agree."""
    file_data = kv.side_read(SIDE_IDENTITY)
    sealed = kv.get(_META, keys.IDENTITY)
    if file_data is None and sealed is None:
        raise NotInitialized(
            "no node was made in this store; there is nothing to start; bootstrap a cluster or"
            " join one"
        )
    if file_data is None:
        raise MissingMeta(
            in_lines(
                "the file identity.json is gone though the database holds a node; someone removed"
                " it or copied the database alone, so the other guards may be gone too",
                "if you have the file, put it back and start the node again",
                UNUSABLE,
            )
        )
    if sealed is None:
        raise MissingMeta(
            in_lines(
                "the database holds no identity though identity.json names a node; its contents"
                " are lost and with them votes and entries",
                UNUSABLE,
            )
        )
    identity = Identity.decode(file_data, "identity.json")
    stored = stored_identity(kv)
    if stored.cluster_id != identity.cluster_id:
        raise IdentityError(
            f"identity.json names cluster {identity.cluster_id.hex()}, the database beside it"
            f" cluster {stored.cluster_id.hex()}; {MIXED}"
        )
    if stored.node_id != identity.node_id:
        raise IdentityError(
            f"identity.json names node {identity.node_id}, the database beside it node"
            f" {stored.node_id}; {MIXED}"
        )
    require_created_together(identity, stored)
    return stored


def require_created_together(in_file: Identity, stored: Identity) -> None:
    """Raise IdentityError if identity.json and the database come from different first starts.

    The ids cannot tell: two bootstraps with the same ``--peers`` get the same ones.
    """
    if (in_file.created_ms, in_file.state_machine) != (stored.created_ms, stored.state_machine):
        raise IdentityError(
            f"identity.json and the database beside it were not created together; {MIXED}"
        )


def stored_identity(kv: KeyValueStore) -> Identity:
    """Return the identity in the database, without comparing it with identity.json."""
    what = "the identity record"
    return Identity.decode(keys.unseal(kv.get(_META, keys.IDENTITY) or b"", what), what)


def encode_json(values: Mapping[str, object]) -> bytes:
    """Encode ``values`` as one line of JSON, with a checksum in the field ``crc32``."""
    body = json.dumps(values, sort_keys=True)
    return (
        json.dumps({**values, "crc32": zlib.crc32(body.encode())}, sort_keys=True).encode() + b"\n"
    )


def decode_json(data: bytes, what: str) -> dict[str, Any]:
    """Parse the output of `encode_json`; raise CorruptionError, naming ``what``, if damaged."""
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
    """Store the first cluster token, and raise IdentityError if a later one differs.

    An empty token is not compared. The write is not synced: after a crash it is simply repeated.
    """
    if not token:
        return
    sealed = kv.get(_META, keys.TOKEN)
    if sealed is None:
        batch = kv.new_batch()
        batch.put(_META, keys.TOKEN, keys.seal(_mark_of(token)))
        kv.write(batch)
    expect_token(sealed, token)


def _mark_of(token: str) -> bytes:
    return hashlib.sha256(f"raftd token\n{token}".encode()).digest()


def expect_token(sealed: bytes | None, token: str) -> None:
    """Raise IdentityError if ``token`` contradicts the stored value of `keys.TOKEN`."""
    if not token or sealed is None:
        return
    if keys.unseal(sealed, "the mark of the cluster's token") != _mark_of(token):
        raise IdentityError(
            "this store belongs to a cluster with another --cluster-token; its entries mean nothing"
            " in this one; give the --data-dir of that cluster, or leave a wrong token out"
        )


class KnownData:
    """The creation time of each peer's data, by which a peer that lost its disk is recognized."""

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
        """Creation times by node id, as Unix time in milliseconds."""
        return self._made

    def note(self, node_id: int, made_ms: int) -> bool:
        """Record a member's data when it is first seen; return whether that was now.

        The caller must flush before the member's messages count. Otherwise the member could lose
        its disk and this node the record, and the member's votes would be forgotten unnoticed.
        """
        if not made_ms or node_id in self._made:
            return False
        self._made[node_id] = made_ms
        batch = self._kv.new_batch()
        record = encode_json({str(key): value for key, value in sorted(self._made.items())})
        batch.put(_META, keys.KNOWN_DATA, keys.seal(record))
        self._kv.write(batch)
        return True
