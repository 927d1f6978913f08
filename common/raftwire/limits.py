"""Every bound of the wire and of the queues behind it, in one place, with its unit.

A bound that can be configured names its default here. Each has a named refusal: what exceeds it is
answered with an error code (``raftwire.errors``) or closes the connection with a reason.
"""

import sys
from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# ---- frames between peers ------------------------------------------------------------------------

#: Largest frame between peers, without its length, bytes. Longer: the connection is closed.
PEER_FRAME_BYTES_MAX: Final = 8 * MIB
#: Largest first frame of a connection, bytes; read before anything is known of the other side.
HELLO_BYTES_MAX: Final = 1 * KIB
#: Largest answer to a hello, bytes: it may carry the addresses of every member.
HELLO_REPLY_BYTES_MAX: Final = 64 * KIB
#: How long the first frame may take to arrive, milliseconds.
HELLO_TIMEOUT_MS: Final = 5_000
#: How long the rest of a frame may take once its first byte is here, milliseconds.
FRAME_TIMEOUT_MS: Final = 10_000
#: Connections that have not said a valid hello, over all of a node.
UNAUTHENTICATED_CONNECTIONS_MAX: Final = 64
#: Accepted connections from peers.
PEER_CONNECTIONS_MAX: Final = 256
#: Those of one peer, which needs three at most.
CONNECTIONS_OF_PEER_MAX: Final = 32
#: Raft messages in one frame.
MESSAGES_PER_FRAME_MAX: Final = 4_096
#: Entries in one frame, over all its messages: an empty one costs more memory than its two bytes.
ENTRIES_PER_FRAME_MAX: Final = 4_096
#: Bytes received and not yet handled, over all peer connections; beyond it reading pauses.
INBOUND_BYTES_MAX: Final = 128 * MIB
#: Bytes waiting to be sent to one peer; beyond it messages are dropped, which Raft repairs.
PEER_QUEUE_BYTES_MAX: Final = 64 * MIB
#: Bad messages after which a peer's connection is closed with a growing delay before the next.
STRIKES_MAX: Final = 3

# ---- entries and proposals -----------------------------------------------------------------------

#: Longest idempotency key, bytes of UTF-8.
KEY_BYTES_MAX: Final = 256

# ---- snapshots -----------------------------------------------------------------------------------

#: Largest piece of a snapshot in one frame, bytes of data.
SNAPSHOT_CHUNK_BYTES_MAX: Final = 1 * MIB
#: Largest snapshot a node accepts, bytes.
SNAPSHOT_BYTES_MAX: Final = 64 * 1024 * MIB

# ---- admin socket --------------------------------------------------------------------------------

#: Largest admin request that proposes nothing, bytes.
ADMIN_REQUEST_BYTES_MAX: Final = 64 * KIB
#: Largest frame a node answers with, bytes; larger answers are paged or streamed.
ADMIN_RESPONSE_BYTES_MAX: Final = PEER_FRAME_BYTES_MAX + ADMIN_REQUEST_BYTES_MAX
#: Requests of one admin connection that are not answered yet; beyond it reading pauses.
ADMIN_PIPELINE_MAX: Final = 4_096
#: Answers of one admin connection that its client has not read, bytes; beyond it no further request
#: of the connection is served.
ADMIN_QUEUED_BYTES_MAX: Final = 1 * MIB
#: Requests and streams of one admin connection that run at once. Refused with OVERLOADED. Proposals
#: and queries are not among them.
ADMIN_TASKS_MAX: Final = 4_096
#: The same for all connections of a user with read-only access.
ADMIN_TASKS_READER_MAX: Final = 128
#: Admin connections of one user with read-only access. Refused with OVERLOADED.
ADMIN_CONNECTIONS_READER_MAX: Final = 64
#: Admin connections, of all there may be, that only root and the daemon's own user get.
ADMIN_CONNECTIONS_RESERVED: Final = 16
#: Leases that one request may renew.
LEASES_PER_REQUEST_MAX: Final = 1_000
#: Connections waiting to be accepted (listen backlog).
ADMIN_BACKLOG: Final = 1_024
#: How long a request may take when the client does not say, milliseconds.
REQUEST_TIMEOUT_MS: Final = 5_000
#: Longest deadline a client may ask for, milliseconds.
REQUEST_TIMEOUT_MS_MAX: Final = 3_600_000
#: Longest path of a Unix socket, bytes. Systems other than Linux have four bytes less.
SOCKET_PATH_BYTES_MAX: Final = 107 if sys.platform == "linux" else 103

# ---- client port ---------------------------------------------------------------------------------

#: The name by which a TLS client asks for the admin protocol (ALPN).
ALPN_PROTOCOL: Final = "raftwire"

# ---- ids -----------------------------------------------------------------------------------------

#: Largest id, index and term: the largest integer that JSON in every language holds exactly.
NUMBER_MAX: Final = 2**53 - 1
#: Largest number of things that a setting may name.
COUNT_MAX: Final = 2**32 - 1
#: Bytes of a cluster id.
CLUSTER_ID_BYTES: Final = 16
#: Longest host:port, bytes.
ADDR_BYTES_MAX: Final = 262
#: Members of a cluster, voters and learners of both configurations together.
MEMBERS_MAX: Final = 64
#: Entries behind the leader at which a learner still counts as caught up, and may be promoted: what
#: a busy cluster appends in a fraction of a second. Much fewer are in flight to any follower under
#: full load, which would then never count; much more would hold up the commits that wait for it.
CAUGHT_UP_LAG_MAX: Final = 1_000
