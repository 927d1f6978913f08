"""The limits of the protocols and of their queues, with their units.

For a limit that can be configured, this is the default. Exceeding a limit is answered with an error
code (``raftwire.errors``) or closes the connection with a reason.
"""

import sys
from typing import TYPE_CHECKING, Final

from raftwire._old_names import module_getattr

KIB: Final = 1024
MIB: Final = 1024 * KIB

# ---- frames between peers ------------------------------------------------------------------------

#: Largest frame between peers, without its length, bytes. Longer: the connection is closed.
PEER_FRAME_BYTES_MAX: Final = 8 * MIB
#: Largest hello, the first frame of a peer connection, bytes.
HELLO_BYTES_MAX: Final = 1 * KIB
#: Largest answer to a hello, bytes: it may carry the addresses of every member.
HELLO_REPLY_BYTES_MAX: Final = 64 * KIB
#: Time for the hello to arrive, milliseconds.
HELLO_TIMEOUT_MS: Final = 5_000
#: Time for which a frame that has begun may make no progress, milliseconds.
FRAME_TIMEOUT_MS: Final = 10_000
#: Part of a peer's frame that counts as progress, bytes.
FRAME_PROGRESS_BYTES: Final = 1 * KIB
#: Peer connections of a node that have not sent a valid hello yet.
UNAUTHENTICATED_CONNECTIONS_MAX: Final = 64
#: Accepted connections from peers.
PEER_CONNECTIONS_MAX: Final = 256
#: Accepted connections from one peer, which may dial several addresses at once.
CONNECTIONS_OF_PEER_MAX: Final = 32
#: Raft messages in one frame.
MESSAGES_PER_FRAME_MAX: Final = 4_096
# Needed beside the limit in bytes, because an empty entry takes two bytes but much more memory.
#: Entries in one frame, in all its messages together.
ENTRIES_PER_FRAME_MAX: Final = 4_096
#: Bytes received and not yet handled, over all peer connections; beyond it reading pauses.
INBOUND_BYTES_MAX: Final = 128 * MIB
#: Bytes waiting to be sent to one peer; beyond it messages are dropped, which Raft repairs.
PEER_QUEUE_BYTES_MAX: Final = 64 * MIB
#: Invalid messages after which a peer's connection is closed; the next is accepted after a delay.
STRIKES_MAX: Final = 3

# ---- entries and proposals -----------------------------------------------------------------------

#: Longest idempotency key, bytes of UTF-8.
KEY_BYTES_MAX: Final = 256

# ---- snapshots -----------------------------------------------------------------------------------

#: Largest chunk of a snapshot in one frame, bytes of data.
SNAPSHOT_CHUNK_BYTES_MAX: Final = 1 * MIB
#: Largest snapshot a node accepts, bytes.
SNAPSHOT_BYTES_MAX: Final = 64 * 1024 * MIB

# ---- admin socket --------------------------------------------------------------------------------

#: Largest admin request that proposes nothing, bytes.
ADMIN_REQUEST_BYTES_MAX: Final = 64 * KIB
#: Largest response frame, bytes; larger results are paged or streamed.
ADMIN_RESPONSE_BYTES_MAX: Final = PEER_FRAME_BYTES_MAX + ADMIN_REQUEST_BYTES_MAX
#: Requests in flight on one admin connection; beyond it reading pauses.
ADMIN_PIPELINE_MAX: Final = 4_096
#: Responses that the client of an admin connection has not read, bytes; beyond it no further
#: request of the connection is served.
ADMIN_QUEUED_BYTES_MAX: Final = 1 * MIB
#: Requests and streams of one admin connection that run at once. Refused with OVERLOADED. Proposals
#: and queries are not among them.
ADMIN_TASKS_MAX: Final = 4_096
#: Requests and streams of one read-only user that run at once, on all its connections together.
ADMIN_TASKS_READER_MAX: Final = 128
#: Admin connections of one user with read-only access. Refused with OVERLOADED.
ADMIN_CONNECTIONS_READER_MAX: Final = 64
#: Further admin connections, beyond ``--max-clients``, for root and the daemon's own user.
ADMIN_CONNECTIONS_RESERVED: Final = 16
#: Leases that one request may renew.
LEASES_PER_REQUEST_MAX: Final = 1_000
#: Connections waiting to be accepted (listen backlog).
ADMIN_BACKLOG: Final = 1_024
#: Default timeout of a request, milliseconds.
REQUEST_TIMEOUT_MS: Final = 5_000
#: Longest deadline a client may ask for, milliseconds.
REQUEST_TIMEOUT_MS_MAX: Final = 3_600_000
#: Longest path of a Unix socket, bytes. Systems other than Linux have four bytes less.
SOCKET_PATH_BYTES_MAX: Final = 107 if sys.platform == "linux" else 103

# ---- client port ---------------------------------------------------------------------------------

#: ALPN name of the admin protocol.
ALPN_PROTOCOL: Final = "raftwire"

# ---- ids -----------------------------------------------------------------------------------------

#: Largest id, index and term: the largest integer that JSON in every language holds exactly.
NUMBER_MAX: Final = 2**53 - 1
#: Largest value of a setting that is a count.
COUNT_MAX: Final = 2**32 - 1
#: Transactions of kv inside each other; protobuf parses no deeper message.
KV_TXN_DEPTH_MAX: Final = 49
#: Bytes of a cluster id.
CLUSTER_ID_BYTES: Final = 16
#: Longest host:port, bytes.
ADDR_BYTES_MAX: Final = 262
#: Members of a cluster, voters and learners of both configurations together.
MEMBERS_MAX: Final = 64

if not TYPE_CHECKING:
    __getattr__ = module_getattr(__name__)
