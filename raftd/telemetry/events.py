"""The names of all log events, and a buffer of recent events for clients.

Event names are a stable interface, because alerts and scripts match on them. `NAMES` lists them
all; a test compares it with the code, and the manual is generated from it. `EventLog` keeps events
regardless of the log level.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from raftwire.errors import encodable

EVENTS_KEPT: Final = 500

_BY_KIND: Final = {
    "life": {
        "serving": "The data is open, all sockets listen.",
        "stopping": "Shutting down: the node hands over leadership and finishes its requests.",
        "stopping at once": "A second stop signal ends the graceful shutdown.",
        "handing leadership over": "Another voter should lead, or this one stops; see `reason`.",
        "the stop was not orderly": "A shutdown step failed; no data is lost.",
        "stopped": "The shutdown is complete.",
        "raftd stops": "The daemon exits because of an error; gives the reason and the status.",
        "the node has failed": "An embedded node has stopped because of an error.",
        "background task failed": "A task of an embedded node has raised; restart the node.",
        "where it happened": "The traceback of the preceding error.",
        "the state machine failed at a command": "The command is refused on every member.",
        "the state machine failed at a query": "The query is refused; logged once for each.",
        "settings reloaded": "These settings have changed.",
        "settings not reloaded": "The new settings or their files are invalid; the old ones stay.",
        "settings need a restart": "They changed in the file, and take effect after a restart.",
        "settings would prevent a start": "The node runs, and would not start again.",
        "settings allow a start again": "That problem has been corrected.",
        "setting adjusted": "A setting is valid but has no effect, or a surprising one.",
        "log level set": "A client changed the level, or its temporary change expired.",
        "admin socket missing": "The socket file was deleted and cannot be recreated.",
        "admin socket made again": "The socket file was deleted and has been recreated.",
        "page failed": "A browser or a probe got an error.",
        "dump": "The stacks of all tasks, requested with SIGUSR1.",
        "library": "A log message from another library.",
        "cluster created": "This node is one of the first members of a new cluster.",
        "recovered data": "This cluster was recovered from one that had lost its majority.",
        "timeline begun": "Restored or recovered data continues at this index.",
        "waiting to be added": "A new node has found the cluster.",
        "no member answers here yet": "No member answers at an address in --join.",
        "peers differ": "--peers differs from the replicated addresses, which are tried first.",
        "own address is not known yet": "The name in --listen is not resolved to this host.",
        "all first members have answered": "The new cluster starts.",
        "changes of classes are not checked": "The schemas are too large to announce.",
        "cluster version raised": "All members support it; earlier releases cannot run any more.",
    },
    "election": {
        "started": "The Raft core has loaded its state.",
        "leadership": "This node's role, or the leader it knows, has changed.",
        "candidate": "This node asks for votes.",
        "pre-candidate": "This node has started a pre-vote.",
        "ignored: no member": "A non-member asked for votes, or claims to lead.",
        "leader": "This node has been elected.",
        "no quorum heard of: stepping down": "A leader does not hear from a majority.",
        "stepping down: no voter any more": "A leader is not a voter any more.",
        "transferring leadership": "A leader asks another voter to take over.",
        "not campaigning: committed membership changes are to be applied": "The election waits.",
        "not campaigning: a leader may read by its lease": "A new process waits out that lease.",
    },
    "config": {
        "configuration": "A new configuration has taken effect.",
        "joint": "A membership change has begun: two majorities are needed.",
        "left joint": "A membership change has ended, or was undone.",
        "membership": "One member was added, promoted, demoted or removed.",
        "membership change has no effect": "A committed change was not possible any more.",
        "still joint": "A membership change has not finished for a long time.",
        "a node waits to be added": "A node started with --join has announced itself.",
        "left out of the cluster": "This node is not in the configuration of another member.",
        "removed from the cluster": "This node is not a member any more and can be stopped.",
        "cluster settings changed": "The leader's settings now apply to all members.",
        "a change of membership became impossible": "A planned change was cancelled.",
        "cluster settings not changed": "The leader's settings were refused.",
    },
    "snapshot": {
        "snapshot made": "A snapshot of the applied state was written.",
        "snapshot sent": "A member has installed a snapshot, or already had its entries.",
        "snapshot not made": "Its file could not be written; the state is not affected.",
        "old snapshot not deleted": "A surplus, partial or damaged file could not be deleted.",
        "snapshot of lost data kept": "It has outlived its database, and may be the last copy.",
        "snapshot not sent": "A transfer failed and will be retried.",
        "snapshot not installed": "A leader's snapshot was refused; it tries again.",
        "snapshot damaged": "A file has changed since it was written; it is not sent.",
        "snapshot unreadable": "A file cannot be opened or read; a new one replaces it.",
        "sending snapshot": "A member needs entries that were dropped.",
        "no snapshot came: entries are appended again": "A snapshot request timed out.",
        "asking for a snapshot with the configuration": "The log does not say who the members are.",
        "the storage's snapshot is too old": "It is not sent; the storage is asked again.",
        "restoring snapshot": "This node replaces its state by the leader's.",
        "snapshot without this node": "It was refused: this node is not a member in it.",
        "entries of the log differ from the leader's and are replaced": "They were uncommitted.",
    },
    "peer": {
        "peer connected": "The link to a member is up.",
        "a member has moved": "It was found at another address than the replicated one.",
        "new address of a peer not reached": "The open connection stays in use.",
        "two processes run as one node": "The later one is refused.",
        "peer unreachable": "The link to a member is down; logged once for each reason.",
        "frame damaged": "The network has changed bytes; they are sent again. Every 100th time.",
        "refused a message": "No correct member sends it; the first is logged, then every 1000th.",
    },
    "refused": {
        "client connection refused": "A client's TLS handshake failed, or its address is not in "
        "--plaintext-clients; logged once a minute.",
        "clients turned away": "This node may not serve, so its client port refuses calls.",
        "clients taken again": "This node may serve again.",
        "client over a limit": "Its connection was refused or closed; logged once a minute.",
        "malformed request": "HTTP or the admin protocol has rejected it; logged once a minute.",
        "peer connection refused": "Logged once for each reason, then every 100th time.",
        "admin client refused": "A client is denied or lacks a right; logged once a minute.",
    },
    "client": {
        "client request": "A client on another host wrote, or read much; see raftd-clients(7).",
        "client requests left out": "The number of a client's requests that were not logged.",
    },
    "storage": {
        "migrating data": "The data directory has an earlier format, and is being converted.",
        "migration progress": "The number of records converted so far.",
        "data migrated": "The data directory has the current format.",
        "interrupted migration left a database": (
            "A start has finished a migration that another process began, and has kept a database"
            " in the folder that it names. Delete that once the node serves all its data."
        ),
        "torn write dropped": "The WAL ended with an unreadable write, as after a power cut.",
        "log may be incomplete": "Acknowledged entries may be lost; its votes are restricted.",
        "log is complete": "The node has caught up with a leader, and votes as usual again.",
        "data differs": "Two members that applied as many entries disagree; see raftctl verify.",
        "outvoted": "A majority has other data; this node serves nothing until raftctl repair.",
        "state saved": "A state that differs from another member's is kept before it is replaced.",
        "repaired": "This node has the majority's data, and serves again.",
        "not repaired": "raftctl repair has failed; it can be repeated.",
        "slow disk": "Making writes durable took longer than log.slow_fsync.",
        "slow apply": "Writing and applying a batch took longer than log.slow_apply.",
        "the data could not be closed in good order": "Nothing acknowledged is lost.",
    },
    "limit": {
        "disk full": "Proposals are refused: the quota or the free space is used up.",
        "disk has room again": "Proposals are accepted again.",
        "few open files": "The limit of open files does not allow --max-clients connections.",
        "log lines dropped": "The log was not read, or could not be written; it works again.",
        "the event loop stood still": "The process was suspended, or got no CPU time.",
    },
    "security": {
        "admin request": "Audit record: a client changed something, or exported all data.",
        "certificates loaded": "The TLS files were read; `days` until they expire.",
        "certificates not loaded": "The new files cannot be used; the old ones stay in use.",
        "certificate expires soon": "In the last quarter of its life, at most 30 days ahead.",
        "certificate lacks the client host": "Clients that check this node's host name refuse it.",
    },
}

NAMES: Final[Mapping[str, tuple[str, str]]] = {
    name: (kind, text) for kind, group in _BY_KIND.items() for name, text in group.items()
}
"""The kind and the description of every event, by name."""


class Event(NamedTuple):
    sequence: int
    time_ms: int
    kind: str
    name: str
    level: str
    fields: Mapping[str, str]


class EventLog:
    """The most recent events of each kind, numbered from 1.

    Each kind has its own buffer, so events that anyone can cause, such as refused connections,
    cannot push out the record of an administrator's actions.
    """

    def __init__(self, now_ms: Callable[[], int], keep: int = EVENTS_KEPT) -> None:
        self._now_ms = now_ms
        self._buffers: defaultdict[str, deque[Event]] = defaultdict(lambda: deque(maxlen=keep))
        self._sequence = 0
        self._added = asyncio.Event()

    def take(self, name: str, level: str, values: Mapping[str, Any]) -> None:
        kind = NAMES[name][0] if name in NAMES else "other"
        self._sequence += 1
        fields = {key: _truncated(value) for key, value in values.items() if key != "exc_info"}
        self._buffers[kind].append(Event(self._sequence, self._now_ms(), kind, name, level, fields))
        self._added.set()
        self._added = asyncio.Event()

    def after(self, sequence: int) -> list[Event]:
        """Return the buffered events after ``sequence``, oldest first."""
        return sorted(
            e for buffer in self._buffers.values() for e in buffer if e.sequence > sequence
        )

    async def more(self, sequence: int) -> None:
        """Wait for an event after ``sequence``."""
        while self._sequence <= sequence:
            await self._added.wait()


def _truncated(value: Any) -> str:
    # Truncate long values such as tracebacks; the log has them in full.
    return encodable(value if isinstance(value, str) else str(value))[:500]
