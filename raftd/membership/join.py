"""How a new node finds its cluster, and announces itself until it is added."""

import asyncio
from collections.abc import Callable
from typing import Final

from raftd.telemetry.logger import Log
from raftd.transport.dial import dial
from raftd.transport.tls import Security
from raftd.version import __version__
from raftwire.errors import Code, HelloRefused, RemoteError
from raftwire.peer import Expectations, Hello, HelloReply, PeerFrame
from raftwire.proto.peer_pb2 import Announce, Support

_ANNOUNCE_SECONDS: Final = 2.0
_RETRY_SECONDS: Final = 0.5
_PERMANENT_REFUSALS: Final = frozenset(
    {Code.REMOVED_MEMBER, Code.SAME_ID, Code.DATA_LOST, Code.STATE_MACHINE_MISMATCH}
)
"""Refusals that retrying cannot fix."""


async def find_cluster(
    addresses: tuple[str, ...], mine: Expectations, log: Log, security: Security
) -> HelloReply:
    """Ask the nodes at ``addresses`` for their cluster, and return the first answer.

    Retries until one answers.

    Raises:
        HelloRefused: A member has permanently refused this node.
    """
    last_logged: dict[str, str] = {}
    while True:
        for address in addresses:
            try:
                dialer, reply = await dial(address, mine, Hello.JOIN, security=security)
                dialer.abort()
            except HelloRefused as error:
                if error.code in _PERMANENT_REFUSALS:
                    raise
                reason = str(error)
            except (OSError, RemoteError) as error:
                reason = str(error)
            else:
                return reply
            if last_logged.get(address) != reason:
                last_logged[address] = reason
                log.warning("no member answers here yet", addr=address, reason=reason)
        await asyncio.sleep(_RETRY_SECONDS)


async def announce(
    address: str,
    mine: Callable[[], Expectations],
    is_waiting: Callable[[], bool],
    log: Log,
    security: Security,
    support: Support,
    count_damaged: Callable[[int], None],
) -> None:
    """Announce this node to the member at ``address`` for as long as it waits to be added."""
    me = mine()
    own = Announce(id=me.node_id, addr=me.advertise, version=__version__, support=support)
    frame = PeerFrame(announce=own)
    while is_waiting():
        try:
            dialer, _ = await dial(
                address, me, Hello.JOIN, security=security, count_damaged=count_damaged
            )
            try:
                while is_waiting() and not dialer.closed.done():
                    dialer.write(frame)
                    await asyncio.wait({dialer.closed}, timeout=_ANNOUNCE_SECONDS)
            finally:
                dialer.abort()
        except (OSError, RemoteError) as error:
            log.debug("not announced", addr=address, reason=str(error))
        await asyncio.sleep(_RETRY_SECONDS)
