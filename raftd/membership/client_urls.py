"""The URLs at which clients reach the other members, also those that are down.

A health check of the whole cluster skips a member without a URL, and would report success. So each
node stores the URLs, and passes them on to nodes that have joined since.
"""

import contextlib
from collections.abc import Collection, Mapping
from typing import Final

from raftd.storage import keys
from raftd.storage.cluster_settings import CLIENT_URLS_VERSION
from raftd.storage.kvstore import ColumnFamily, CorruptionError, KeyValueStore
from raftd.storage.records import decode_addresses, encode_addresses
from raftwire.limits import ADDR_BYTES_MAX, MEMBERS_MAX

_URL_BYTES_MAX: Final = len("https://") + ADDR_BYTES_MAX
_KNOWN_MAX: Final = 2 * MEMBERS_MAX
"""Beyond this many nodes, those that are not members are forgotten."""


def shares_client_urls(cluster_version: int) -> bool:
    """Return whether members store the URLs and pass them on."""
    return cluster_version >= CLIENT_URLS_VERSION


class ClientUrls:
    """The last known URL of each other node; empty if it has no client port."""

    def __init__(self, kv: KeyValueStore) -> None:
        self._kv = kv
        self._known: dict[int, str] = {}
        if (sealed := kv.get(ColumnFamily.META, keys.CLIENT_URLS)) is not None:
            with contextlib.suppress(CorruptionError):  # The next handshakes replace the record.
                self._known = decode_addresses(keys.unseal(sealed, "the members' client URLs"))
        self._stored = dict(self._known)

    def of(self, node_id: int) -> str:
        """Return a node's URL; empty if it has none, or it is not known."""
        return self._known.get(node_id, "")

    def of_all(self, members: Collection[int]) -> dict[int, str]:
        """Return the URLs of these nodes, as far as they are known."""
        return {node_id: url for node_id, url in self._known.items() if node_id in members}

    def learn(self, peer_id: int, url: str, others: Mapping[int, str]) -> None:
        """Take a peer's own URL. What it knows of others may be older, and only fills gaps."""
        found = {**others, **self._known, peer_id: url}
        self._known = {k: v for k, v in found.items() if len(v.encode()) <= _URL_BYTES_MAX}

    def store(self, members: Collection[int]) -> None:
        """Write the URLs if they have changed. The write is synced with the log's next one."""
        if len(self._known) > _KNOWN_MAX:
            self._known = self.of_all(members)
        urls = {node_id: url for node_id, url in self._known.items() if url}
        if urls != self._stored:
            batch = self._kv.new_batch()
            batch.put(ColumnFamily.META, keys.CLIENT_URLS, keys.seal(encode_addresses(urls)))
            self._kv.write(batch)
            self._stored = urls
