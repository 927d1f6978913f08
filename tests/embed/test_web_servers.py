"""The manual's web applications, with four workers, through reloads and kill -9."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from contextlib import suppress
from http.client import HTTPException
from itertools import count
from textwrap import indent

import psutil
import pytest

from raftctl.ports import free_port
from tests.harness.processes import environment, wait_for
from tests.repo.tree import ROOT

COMMANDS = {
    "flask_app": "gunicorn -w 4 -b 127.0.0.1:{port} flask_app:app",
    "fastapi_app": "uvicorn --workers 4 --port {port} --log-level warning "
    "--timeout-worker-healthcheck 120 fastapi_app:app",
}


def until(what, condition):
    """Return the first true result of a condition."""
    return wait_for(what, condition, 120)


class Servers:
    """One web server for each member."""

    def __init__(self, folder, name, size):
        self.folder, self.name = folder, name
        self.ports = {id: free_port() for id in range(1, size + 1)}
        peers = {id: f"127.0.0.1:{free_port()}" for id in self.ports}
        text = (ROOT / f"man/examples/{name}.py").read_text()
        (folder / f"{name}.py").write_text(re.sub("PEERS = .*", f"PEERS = {peers}", text))
        self.processes = {}

    def start(self, id):
        with (self.folder / "output").open("ab") as out:
            self.processes[id] = subprocess.Popen(
                [sys.executable, "-m", *COMMANDS[self.name].format(port=self.ports[id]).split()],
                cwd=self.folder,
                stdout=out,
                stderr=out,
                env={**environment(), "NODE_ID": str(id), "HOME": str(self.folder)},
                start_new_session=True,
            )

    def kill(self, id):
        os.killpg(self.processes[id].pid, signal.SIGKILL)
        self.processes.pop(id).wait()

    def workers(self, id):
        found = set()
        for child in psutil.Process(self.processes[id].pid).children():
            with suppress(psutil.Error):
                if child.status() != "zombie" and "resource_tracker" not in str(child.cmdline()):
                    found.add(child.pid)
        return found

    def host(self, id):
        """Return the worker that runs the node."""
        with suppress(OSError, ValueError):
            pid = int((self.folder / f"data-{id}/LOCK").read_text())
            return pid if pid in self.workers(id) else None
        return None

    def ask(self, id, key, value=None):
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.ports[id]}/settings/{key}",
            None if value is None else json.dumps(value).encode(),
            {"Content-Type": "application/json"},
            method="GET" if value is None else "PUT",
        )
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(request, timeout=60) as answer:
            return json.load(answer)

    def reports(self):
        text = (self.folder / "output").read_text()
        return [tuple(map(int, each)) for each in re.findall(r"term (\d+) process (\d+):", text)]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("name", "size"),
    [
        ("flask_app", 1),
        pytest.param("fastapi_app", 1, marks=pytest.mark.long),
        pytest.param("flask_app", 3, marks=pytest.mark.long),
        pytest.param("fastapi_app", 3, marks=pytest.mark.long),
    ],
)
@pytest.mark.long
def test_every_acknowledged_write_is_kept_and_one_job_runs(tmp_path_factory, name, size):
    servers = Servers(tmp_path_factory.mktemp("web"), name, size)
    acknowledged, errors, stop = {id: [] for id in servers.ports}, [], threading.Event()
    numbers = count()

    def write(id):
        while not stop.wait(0.05):
            key = f"k{next(numbers)}"
            try:
                if servers.ask(id, key, key) == "stored":
                    acknowledged[id].append(key)
            except urllib.error.HTTPError as error:
                errors.append(error.code)
            except OSError, HTTPException, ValueError:
                continue  # The server or this worker is down.

    def goes_on(after):
        written = {id: len(keys) for id, keys in acknowledged.items()}
        reports = len(servers.reports())
        until(
            f"writes and reports after {after}",
            lambda: (
                all(len(acknowledged[id]) > written[id] + 5 for id in servers.processes)
                and len(servers.reports()) > reports
            ),
        )

    def leader():
        pid = servers.reports()[-1][1]
        return next((id for id in servers.ports if pid == servers.host(id)), None)

    writers = [threading.Thread(target=write, args=(id,)) for id in [*servers.ports] * 2]
    try:
        for id in servers.ports:
            servers.start(id)
        for writer in writers:
            writer.start()
        goes_on("the start")

        id = until("a leader", leader)
        until("four workers", lambda: len(servers.workers(id)) == 4)
        old = servers.workers(id)
        servers.processes[id].send_signal(signal.SIGHUP)
        until("new workers", lambda: not servers.workers(id) & old)
        goes_on("a reload")

        id = until("a leader", leader)
        os.kill(until("a host", lambda: servers.host(id)), signal.SIGKILL)
        goes_on("the death of the node's worker")

        id = until("a leader", leader)
        servers.kill(id)
        servers.start(id)
        goes_on("the death of a whole server")

        stop.set()
        for writer in writers:
            writer.join()
        for id, keys in acknowledged.items():
            assert [servers.ask(id % size + 1, key) for key in keys] == keys
    finally:
        stop.set()
        for id in list(servers.processes):
            servers.kill(id)
        print((servers.folder / "output").read_text()[-5000:])
    assert set(errors) <= {503}
    process_of = dict(servers.reports())
    assert len(process_of) >= 4
    assert set(servers.reports()) == set(process_of.items()), "two processes ran in one term"


@pytest.mark.long
@pytest.mark.parametrize("started_in", ["master", "worker"])
def test_gunicorn_with_preload(tmp_path_factory, started_in):
    servers = Servers(tmp_path_factory.mktemp("web"), "flask_app", 1)
    settings = "preload_app = True\n"
    if started_in == "worker":
        app = servers.folder / "flask_app.py"
        lines = "node.start()\nthreading.Thread(target=report, daemon=True).start()\n"
        assert lines in app.read_text()
        app.write_text(app.read_text().replace(lines, ""))
        settings += "def post_worker_init(worker):\n"
        settings += indent(f"from flask_app import node, report, threading\n{lines}", "    ")
    (servers.folder / "gunicorn.conf.py").write_text(settings)

    def stores(key):
        with suppress(OSError, HTTPException):
            return servers.ask(1, key, key) == "stored"

    try:
        servers.start(1)
        until("a write", lambda: stores("first"))
        until("four workers", lambda: len(servers.workers(1)) == 4)
        old = servers.workers(1)
        servers.processes[1].send_signal(signal.SIGHUP)
        until("new workers", lambda: not servers.workers(1) & old)
        until("a write after the reload", lambda: stores("second"))
        servers.processes[1].terminate()
        assert servers.processes.pop(1).wait(120) == 0
        reports = len(servers.reports())
        servers.start(1)
        until("a write after the restart", lambda: stores("third"))
        until("the job", lambda: len(servers.reports()) > reports)
        assert [servers.ask(1, key) for key in ("first", "second")] == ["first", "second"]
    finally:
        for id in list(servers.processes):
            servers.kill(id)
        print((servers.folder / "output").read_text()[-5000:])
    assert "Traceback" not in (servers.folder / "output").read_text()
