"""Reads what a node holds, as JSON, through calls that every release has."""

import hashlib
import itertools
import json


def shown(data):
    """Return bytes as text; long ones by their length and hash."""
    if len(data) > 80:
        return f"{len(data)} bytes, sha256 {hashlib.sha256(data).hexdigest()}"
    return data.decode("latin-1")


def _pair(pair):
    return {
        "key": shown(pair.key),
        "value": shown(pair.value),
        "create_revision": pair.create_revision,
        "mod_revision": pair.mod_revision,
        "version": pair.version,
        "lease": getattr(pair, "lease", 0),
    }


def _event(event):
    if event.type == event.DELETE:
        return {"delete": shown(event.kv.key), "revision": event.kv.mod_revision}
    return {"put": _pair(event.kv)}


def pairs(client):
    return [_pair(pair) for pair in client.kv.range()]


def history(client, start_revision, count):
    events = client.kv.watch(b"", prefix=True, start_revision=start_revision, timeout=30)
    return [_event(event) for event in itertools.islice(events, count)]


def entries(client):
    return [
        {"index": entry.index, "data": shown(entry.data)}
        for entry in client.log_read(types=["normal"], applied=True)
    ]


def outcomes(client, keys):
    found = {key: client.outcome(key) for key in keys}
    return {key: {"state": one.state, "index": one.index} for key, one in found.items()}


def configuration(client):
    config = client.member_list().config
    names = ("voters", "learners", "voters_outgoing")
    return {name: list(getattr(config, name)) for name in names}


def contents(client, machine, keys, first_revision=0, changes=0):
    """Return everything that a user can have put into the cluster of this node.

    ``keys`` are the idempotency keys that were used; the history of ``kv`` has ``changes`` events
    from ``first_revision`` on.
    """
    client.read_index()
    found = {"configuration": configuration(client), "outcomes": outcomes(client, keys)}
    if machine == "kv":
        found["pairs"] = pairs(client)
        found["history"] = history(client, first_revision, changes)
    elif machine == "log":
        found["entries"] = entries(client)
    else:
        found["state"] = json.loads(client.query(b"").result)
    return found
