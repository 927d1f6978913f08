"""Writes data directories, backups and a TLS folder with the release that runs this.

python write_data.py FOLDER BANK.py [NAME...]

Each case becomes ``FOLDER/NAME/`` and ``FOLDER/NAME.json``. The expected contents are what the
release itself reports after a start on a copy of the data.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path

import raftd
import raftwire

from contents import contents  # isort: skip
from nodes import Nodes, address, plug_in, raftctl, wait_for  # isort: skip

HAS_LEASES = hasattr(raftwire.Client, "lock")
PATIENT = ("--election-timeout", "10s")
"""A leader that is left alone appends for long enough."""


def large(size, salt):
    return (b"%s-0123456789abcdef" % salt * size)[:size]


class KvWriter:
    """Uses every command of ``kv``, and counts the changes."""

    def __init__(self):
        self.keys, self.first_revision, self.changes = [], 0, 0

    def key(self, name, changes=1):
        self.keys.append(name)
        self.changes += changes
        return {"idempotency_key": name}

    def write(self, client, part):
        kv = client.kv
        revision = kv.put(f"{part}/first", "one", **self.key(f"{part}-first")).revision
        self.first_revision = self.first_revision or revision
        for number in range(6):
            kv.put(f"{part}/dir/{number}", f"value {number}", **self.key(f"{part}-{number}"))
        kv.put("counted", part, prev=True, **self.key(f"{part}-counted"))
        kv.put(f"{part}/empty", b"", **self.key(f"{part}-empty"))
        kv.put(part.encode() + b"/\x00\xff", bytes(range(40)), **self.key(f"{part}-binary"))
        for size in (4095, 4096, 70_000):
            kv.put(f"{part}/large/{size}", large(size, b"a"), **self.key(f"{part}-{size}"))
        kv.put(f"{part}/large/4096", large(5000, b"b"), prev=True, **self.key(f"{part}-again"))
        kv.put(f"{part}/large/gone", large(9000, b"c"), **self.key(f"{part}-gone"))
        kv.delete(f"{part}/large/gone", prev=True, **self.key(f"{part}-delete-large"))
        for command in self.commands(part):
            command(client)
        if HAS_LEASES:
            lease = kv.grant(300 * 24 * 3600)
            kv.put(f"{part}/leased", "held", lease=lease, **self.key(f"{part}-leased"))
            ended = kv.grant(3600)
            kv.put(f"{part}/revoked", "gone", lease=ended, **self.key(f"{part}-revoked", 2))
            kv.revoke(ended)

    def commands(self, part):
        """Return one command of each kind; `write` must have put the keys of this part."""

        def command(method, name, changes, *arguments, **options):
            options |= self.key(f"{part}-{name}", changes)
            return lambda client: getattr(client.kv, method)(*arguments, **options)

        return [
            command("put", "put", 1, f"{part}/put", large(6000, b"d")),
            command("delete", "delete", 1, f"{part}/dir/0"),
            command("delete", "delete-nothing", 0, f"{part}/nothing"),
            command("delete_range", "range", 2, f"{part}/dir/1", f"{part}/dir/3"),
            command("cas", "absent", 1, f"{part}/seat", "ann", expect_absent=True),
            command("cas", "taken", 0, f"{part}/seat", "bob", expect_absent=True),
            command("cas", "value", 1, f"{part}/seat", "cy", expect_value="ann"),
            command("cas", "present", 1, f"{part}/seat", "di", expect_present=True),
            command("cas", "stale", 0, f"{part}/seat", "ed", expect_revision=1),
            command("put", "sub", 1, f"{part}/sub/x", "x"),
            command("delete_range", "prefix", 1, f"{part}/sub/"),
        ]

    def tail(self, client):
        for number in range(4):
            client.kv.put(f"t/dir/{number}", "old", **self.key(f"t-{number}"))
        return self.commands("t")

    def reading(self):
        return {"keys": self.keys, "first_revision": self.first_revision, "changes": self.changes}


class LogWriter:
    def __init__(self):
        self.keys = []

    def payloads(self, part):
        small = [b"%s %d" % (part.encode(), number) for number in range(8)]
        return [*small, bytes(range(64)), large(70_000, part.encode())]

    def commands(self, part):
        found = []
        for number, data in enumerate(self.payloads(part)):
            self.keys.append(f"{part}-{number}")
            found.append(partial(self._propose, data, self.keys[-1]))
        return found

    def _propose(self, data, key, client):
        try:
            client.propose(data, key)
        except raftwire.AdminError as error:
            if error.code != "REFUSED":
                raise

    def write(self, client, part):
        for command in self.commands(part):
            command(client)

    def tail(self, client):
        return self.commands("t")

    def reading(self):
        return {"keys": self.keys}


class BankWriter(LogWriter):
    def payloads(self, part):
        commands = [
            {"to": "ann", "amount": 100},
            {"from": "ann", "to": f"bob {part}", "amount": 30},
            {"from": "nobody", "to": "ann", "amount": 1},
        ]
        return [json.dumps(command).encode() for command in commands]


WRITERS = {"kv": KvWriter, "log": LogWriter, "bank": BankWriter}


def write(nodes, writer, part):
    with nodes.client() as client:
        writer.write(client, part)


def append_without_quorum(nodes, commands):
    """Have the leader, node 1, append commands that it cannot commit."""

    def send(command):
        with contextlib.suppress(raftwire.AdminError), nodes.client() as client:
            command(client)

    for command in commands:
        before = nodes.status()
        threading.Thread(target=send, args=(command,), daemon=True).start()

        def durable(before=before):
            now = nodes.status()
            return now.last_index > before.last_index and now.storage.fsyncs > before.storage.fsyncs

        wait_for("the entry", durable)


def alone(folder, machine, writer):
    """One node that was restarted, has dropped a part of its log and was stopped in good order."""
    with Nodes(folder, machine, 1) as nodes:
        for part in ("a", "b"):
            nodes.start(1)
            nodes.lead()
            write(nodes, writer, part)
            if part == "a":
                raftctl("-s", nodes.socket(1), "snapshot", "create")
                with nodes.client() as client:
                    client.compact(keep=2, force=True)
            else:
                raftctl("-s", nodes.socket(1), "snapshot", "save", folder / "backup")
            nodes.stop(1)
    return nodes


def tail(folder, machine, writer):
    """Two nodes after kill -9; node 1 has one command of each kind that it has not applied."""
    with Nodes(folder, machine, 2, *PATIENT) as nodes:
        nodes.start(1, 2)
        nodes.lead()
        write(nodes, writer, "a")
        with nodes.client() as client:
            commands = writer.tail(client)
        nodes.catch_up()
        nodes.pause(2)
        append_without_quorum(nodes, commands)
    return nodes


def joint(folder, machine, writer):
    """Four nodes, held between the voters 1,2,3 and the voters 1,2,4."""
    with Nodes(folder, machine, 3) as nodes:
        nodes.start(1, 2, 3)
        nodes.lead()
        write(nodes, writer, "a")
        nodes.start(4)
        with nodes.client() as client:
            client.member_add_learner(4, address(4))
            nodes.catch_up()
            client.member_begin([1, 2, 4])
        write(nodes, writer, "b")
        nodes.catch_up()
        nodes.stop(4, 3, 2, 1)
    return nodes


def positions(folder, machine, writer, compact=False):
    """Three nodes whose logs end at three places; with ``compact``, node 3 needs a snapshot."""
    with Nodes(folder, machine, 3, *PATIENT) as nodes:
        nodes.start(1, 2, 3)
        nodes.lead()
        write(nodes, writer, "a")
        nodes.catch_up()
        nodes.stop(3)
        write(nodes, writer, "b")
        nodes.catch_up()
        for node_id in (1, 2) if compact else ():
            with nodes.client(node_id) as client:
                client.compact(keep=2, force=True)
        nodes.pause(2)
        # It changes nothing, because the next leader may or may not have it.
        append_without_quorum(nodes, [lambda c: c.kv.cas("counted", "x", expect_absent=True)])
    return nodes


def cluster_case(make, machine, folder):
    writer = WRITERS[machine]()
    written = make(folder, machine, writer)
    ids = sorted(int(path.name) for path in folder.iterdir() if path.name.isdigit())
    copy = folder.with_suffix(".copy")
    for node_id in ids:
        shutil.copytree(folder / str(node_id), copy / str(node_id))
    with Nodes(copy, machine, written.size) as nodes:
        nodes.start(*ids)
        nodes.lead()
        reports = []
        for node_id in ids:
            with nodes.client(node_id) as client:
                reports.append(contents(client, machine, **writer.reading()))
    assert all(report == reports[0] for report in reports)
    assert {one["state"] for one in reports[0]["outcomes"].values()} <= {"applied", "refused"}
    return {"machine": machine, "ids": ids, "reading": writer.reading(), "contents": reports[0]}


def object_case(name, folder):
    def run(data_dir, *arguments):
        program = Path(__file__).with_name("objects.py")
        command = [sys.executable, program, name, data_dir, address(1), *arguments]
        return [json.loads(line) for line in subprocess.check_output(command).splitlines()]

    folder.mkdir()
    run(folder / "1", "1")
    run(folder / "1", "2", folder / "backup")
    copy = shutil.copytree(folder / "1", folder.with_suffix(".copy"))
    before, after = run(copy, "3")
    return {"class": name, "before": before, "after": after}


def tls_case(folder):
    where = ("--dir", folder / "tls")
    folder.mkdir()
    raftctl("tls", "init", "--cluster", "blue", "--days", 36500, *where)
    raftctl("tls", "issue", 1, 2, 3, 9, "--host", "127.0.0.1", "--days", 36000, *where)
    raftctl("tls", "revoke", folder / "tls" / "node-9.crt", "--yes", *where)
    if HAS_LEASES:
        raftctl("tls", "issue-client", "app", "--read-write", "--days", 3000, *where)
    return {"nodes": [1, 2, 3], "revoked": [9], "clients": ["app"] if HAS_LEASES else []}


def cases():
    found = {machine: partial(cluster_case, alone, machine) for machine in WRITERS}
    found |= {f"{machine}-tail": partial(cluster_case, tail, machine) for machine in WRITERS}
    found["kv-joint"] = partial(cluster_case, joint, "kv")
    found["kv-positions"] = partial(cluster_case, positions, "kv")
    found["kv-compacted"] = partial(cluster_case, partial(positions, compact=True), "kv")
    if hasattr(raftd, "Replicated"):
        for name in ("account", "counter", "dict", "queue"):
            found[f"object-{name}"] = partial(object_case, name)
    return found | {"tls": tls_case}


def main(target, bank, *names):
    target = Path(target)
    plug_in(target / "plug-in", Path(bank).read_text())
    os.environ["PYTHONPATH"] = str(target / "plug-in")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The daemons end with this program.
    for name, case in cases().items():
        if name in names or not names:
            print(f"== {name}", flush=True)
            (target / f"{name}.json").write_text(json.dumps(case(target / name)))


if __name__ == "__main__":
    main(*sys.argv[1:])
