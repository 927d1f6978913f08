"""The names of what the daemon logs, and the recent ones kept for those who ask.

A name is a promise: alerts and scripts match on it. `NAMES` is the whole list; a test holds the
code to it, and the manual is made from it. What is kept (`EventLog`) does not depend on the log
level.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

EVENTS_KEPT: Final = 500

_BY_KIND: Final = {
    "life": {
        "serving": "The data is open, all sockets listen.",
        "stopping": "Told to stop; leadership is handed over, what was accepted is finished.",
        "stopping at once": "Told to stop a second time.",
        "handing leadership over": "This node stops, or cannot take writes.",
        "the stop was not orderly": "Something failed on the way to stop; nothing is lost.",
        "stopped": "All is closed.",
        "raftd stops": "Ends by itself, with this status, because of this.",
        "the node has failed": "A node inside a program has stopped, because of this.",
        "where it happened": "The traceback behind the line before.",
        "the state machine failed at a command": "It is refused on every member.",
        "the state machine failed at a query": "The query is refused; logged once for each.",
        "settings reloaded": "These settings have changed.",
        "settings not reloaded": "They are wrong; nothing has changed.",
        "settings need a restart": "They changed in the file, and take effect after a restart.",
        "setting adjusted": "A setting is accepted, but does not have the effect it seems to have.",
        "log level set": "By a client, or back to the settings after the given time.",
        "admin socket missing": "Its file was removed and cannot be made again.",
        "admin socket made again": "Its file had been removed.",
        "page failed": "A browser or a probe got an error.",
        "dump": "What every task was doing, asked for with SIGUSR1.",
        "library": "A message of a library.",
        "cluster created": "This node is one of the first members of a new cluster.",
        "recovered data": "This cluster was recovered from one that had lost its majority.",
        "timeline begun": "Restored or recovered data continues at this index.",
        "waiting to be added": "A new node has found the cluster.",
        "no member answers here yet": "An address in --join is not one of a member.",
        "peers differ": "--peers differs from the replicated addresses, which are tried first.",
        "own address is not known yet": "The name in --listen is not resolved to this host.",
        "all first members have answered": "The new cluster starts.",
        "cluster version raised": "All members support it; earlier releases cannot run any more.",
    },
    "election": {
        "started": "The Raft core has loaded its state.",
        "leadership": "This node's role, or the leader it knows, has changed.",
        "candidate": "This node asks for votes.",
        "pre-candidate": "This node asks whether it would get votes.",
        "ignored: no member": "A node that is no member asked for votes, or claims to lead.",
        "leader": "This node has been elected.",
        "no quorum heard of: stepping down": "A leader does not hear from a majority.",
        "stepping down: no voter any more": "A leader is not a voter any more.",
        "transferring leadership": "A leader asks another voter to take over.",
        "not campaigning: committed membership changes are to be applied": "It waits.",
        "not campaigning: a leader may read by its lease": "A node waits for that after its start.",
    },
    "config": {
        "configuration": "Another configuration is in force.",
        "joint": "A membership change has begun: two majorities are needed.",
        "left joint": "A membership change has ended, or was undone.",
        "membership": "One member was added, promoted, demoted or removed.",
        "membership change has no effect": "A committed change was not possible any more.",
        "still joint": "A membership change has not finished for a long time.",
        "a node waits to be added": "A node started with --join has announced itself.",
        "left out of the cluster": "This node is not in the configuration of another member.",
        "removed from the cluster": "This node is not a member any more and can be stopped.",
        "cluster settings changed": "The leader's settings are in force on all members.",
        "a change of membership became impossible": "A planned change was cancelled.",
        "cluster settings not changed": "The leader's settings were refused.",
    },
    "snapshot": {
        "snapshot made": "It contains the applied state.",
        "snapshot sent": "A member needed it.",
        "snapshot not made": "Its file could not be written; the state is not affected.",
        "snapshot not sent": "It is tried again.",
        "snapshot not installed": "A leader's snapshot was refused; it tries again.",
        "snapshot damaged": "A file has changed since it was written; it is not sent.",
        "sending snapshot": "A member needs entries that were dropped.",
        "no snapshot came: entries are appended again": "It had been requested.",
        "restoring snapshot": "This node replaces its state by the leader's.",
        "snapshot without this node": "It was refused: this node is not a member in it.",
        "entries of the log differ from the leader's and are replaced": "None was committed.",
    },
    "peer": {
        "peer connected": "The link to a member is up.",
        "a member has moved": "It was found at another address than the replicated one.",
        "new address of a peer not reached": "The open connection stays in use.",
        "two processes run as one node": "The later one is refused.",
        "peer unreachable": "The link to a member is down; logged once for each reason.",
        "refused a message": "No correct member sends it; the first is logged, then every 1000th.",
    },
    "refused": {
        "client connection refused": "A client's TLS handshake failed; logged once a minute.",
        "peer connection refused": "The first of each reason, and then every 100th.",
        "admin client refused": "A local user lacks a right; logged once a minute for each user.",
    },
    "client": {
        "client request": "A client on another host wrote, or read much; see raftd-clients(7)."
    },
    "storage": {
        "migrating data": "The data directory has an earlier format, and is being converted.",
        "migration progress": "So much of it is converted.",
        "data migrated": "The data directory has the current format.",
        "torn write dropped": "The WAL ended with a write that was not synced before a crash.",
        "data differs": "Two members that applied as many entries disagree; see raftctl verify.",
        "slow disk": "Making writes durable took longer than log.slow_fsync.",
        "slow apply": "Writing and applying a batch took longer than log.slow_apply.",
        "the data could not be closed in good order": "Nothing acknowledged is lost.",
    },
    "limit": {
        "disk full": "Proposals are refused: the quota or the free space is used up.",
        "disk has room again": "Proposals are accepted again.",
        "the event loop stood still": "The process was stopped, or got no processor time.",
    },
    "security": {
        "admin request": "A client changed something or took all data: who, and what.",
        "certificates loaded": "The TLS files were read; `days` until they expire.",
        "certificates not loaded": "The new files cannot be used; the old ones stay in use.",
        "certificate expires soon": "In the last quarter of its life, at most 30 days ahead.",
        "certificate lacks the client host": "Clients that check this node's host name refuse it.",
    },
}

NAMES: Final[Mapping[str, tuple[str, str]]] = {
    name: (kind, text) for kind, group in _BY_KIND.items() for name, text in group.items()
}
"""Every name, with its kind and its meaning."""


class Event(NamedTuple):
    sequence: int
    time_ms: int
    kind: str
    name: str
    level: str
    fields: Mapping[str, str]


class EventLog:
    """The last events of each kind, numbered from 1; readers that follow are woken by new ones.

    Each kind has room of its own, so what strangers can cause, such as refused connections, does
    not push out what an administrator did.
    """

    def __init__(self, now_ms: Callable[[], int], keep: int = EVENTS_KEPT) -> None:
        self._now_ms = now_ms
        self._kept: defaultdict[str, deque[Event]] = defaultdict(lambda: deque(maxlen=keep))
        self._sequence = 0
        self._news = asyncio.Event()

    def take(self, name: str, level: str, values: Mapping[str, Any]) -> None:
        kind = NAMES[name][0] if name in NAMES else "other"
        self._sequence += 1
        fields = {key: _words(value) for key, value in values.items() if key != "exc_info"}
        self._kept[kind].append(Event(self._sequence, self._now_ms(), kind, name, level, fields))
        self._news.set()
        self._news = asyncio.Event()

    def after(self, sequence: int) -> list[Event]:
        """Return the kept events with a higher number, oldest first."""
        return sorted(e for kept in self._kept.values() for e in kept if e.sequence > sequence)

    async def more(self, sequence: int) -> None:
        """Return when there is an event with a higher number."""
        while self._sequence <= sequence:
            await self._news.wait()


def _words(value: Any) -> str:
    # A traceback or a task dump is for the log; here it would push out everything else.
    return (value if isinstance(value, str) else str(value))[:500]
