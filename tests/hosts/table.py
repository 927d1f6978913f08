"""Each way to a cluster of three, under each host: start, reload, the death of a worker, stop.

raftd-embed(7) has the results as a table.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

import pytest

from raftctl.ports import free_port
from tests.harness.processes import running_cluster
from tests.hosts.servers import PATIENCE, CeleryServer, Notebook, Uwsgi, WebServer, until

GUNICORN = "{python} -m gunicorn -b 127.0.0.1:{port} --graceful-timeout 900 -t 900 -w WORKERS"
UWSGI = (
    "uwsgi --http-socket 127.0.0.1:{port} -H {venv} --master --need-app --die-on-term"
    " --enable-threads --worker-reload-mercy 900 --reload-mercy 900 --processes WORKERS"
)
UVICORN = "{python} -m uvicorn --port {port} --timeout-worker-healthcheck 900 --workers WORKERS"
CELERY = "celery -A program:app worker --pool prefork --concurrency WORKERS"

HOSTS = {
    "gunicorn": (WebServer, f"{GUNICORN} program", "import"),
    "gunicorn-preload": (WebServer, f"{GUNICORN} --preload program", "import"),
    "uwsgi-forking": (Uwsgi, f"{UWSGI} --module program", "import"),
    "uwsgi-postfork": (Uwsgi, f"{UWSGI} --module program", "postfork"),
    "uwsgi-lazy": (Uwsgi, f"{UWSGI} --lazy-apps --module program", "import"),
    "uvicorn": (WebServer, f"{UVICORN} program:asgi", "lifespan"),
    "celery": (CeleryServer, CELERY, "import"),
    "notebook": (Notebook, "", "import"),
}
"""The class, the command and the place of ``start()`` of each host."""

WAYS = ("Client", "SharedNode", "Node")
"""With one worker, ``Node`` is that class under uvicorn, and ``BlockingNode`` elsewhere."""

REFUSED_AT_START = [("uwsgi-forking", "SharedNode"), ("uwsgi-forking", "Node")]
REFUSED_IN_CALLS = [("gunicorn-preload", "Node"), ("celery", "Node")]
WORKING = [
    (host, way)
    for host in HOSTS
    for way in WAYS
    if (host, way) not in REFUSED_AT_START + REFUSED_IN_CALLS
]


@pytest.fixture
def start(short_dir):
    """Return a function that starts the servers of a host: three members, or one beside three."""
    shutil.copy(Path(__file__).with_name("program.py"), short_dir)

    def started(host, way, workers=None, members=(1, 2, 3)):
        kind, command, place = HOSTS[host]
        command = command.replace("WORKERS", str(workers or (1 if way == "Node" else 2)))
        cluster = {id: f"127.0.0.1:{free_port()}" for id in (1, 2, 3)}
        if way == "Client":
            daemons = stack.enter_context(running_cluster(3))
            cluster, members = {id: str(daemons[id].socket) for id in cluster}, (1,)
        variables = {"WAY": way, "START": place, "CLUSTER": json.dumps(cluster)}
        servers = [kind(short_dir, command, NODE_ID=str(id), **variables) for id in members]
        for server in servers:
            stack.callback(server.kill)
            server.start()
        return servers

    with ExitStack() as stack:
        yield started


@pytest.mark.parametrize(("host", "way"), WORKING)
def test_it_works(start, short_dir, host, way):
    servers, stored, numbers = start(host, way), set(), count()
    first = servers[0]

    def stores(server):
        server.revive()
        key = f"k{next(numbers)}"
        if keys := (server.ask(key) or {}).get("keys"):
            stored.add(key)
            assert stored <= set(keys), "an acknowledged write is lost"
        return keys

    def all_serve(after):
        for server in servers * 3:
            until(f"a write after {after}", lambda: stores(server))  # noqa: B023

    all_serve("the start")
    first.reload()
    all_serve("a reload")
    until("a worker to die with the lock", lambda: first.ask("die") is None)
    all_serve("the death of the lock's holder")
    with suppress(OSError, ValueError):
        if (holder := int((short_dir / "data-1/LOCK").read_text())) in first.workers():
            os.kill(holder, signal.SIGKILL)
            all_serve("the death of the node's worker")
    for server in servers:
        server.stop()
    for server in servers:
        assert "NO MERCY" not in (output := server.output.read_text())
        assert "Fatal Python error" not in output
        assert "Segmentation" not in output
        server.start()
    all_serve("a stop of all")


@pytest.mark.parametrize(("host", "way"), REFUSED_AT_START)
def test_the_start_is_refused(start, host, way):
    (server,) = start(host, way, members=(1,))
    assert server.process.wait(PATIENCE) != 0
    assert "--lazy-apps" in server.output.read_text().partition("RuntimeError: ")[2]


@pytest.mark.parametrize(("host", "way"), REFUSED_IN_CALLS)
def test_calls_are_refused(start, host, way):
    (server,) = start(host, way, members=(1,))
    assert "use raftd.SharedNode" in until("an answer", lambda: server.ask("key"))["error"]
    server.stop()


def test_a_second_worker_with_its_own_node_is_refused(start):
    (server,) = start("gunicorn", "Node", workers=2, members=(1,))
    server.process.wait(PATIENCE)
    assert "use raftd.SharedNode" in server.output.read_text().partition("LockedError: ")[2]


def test_uwsgi_with_one_process_and_no_master_does_not_fork(start, monkeypatch):
    command = f"{UWSGI} --module program".replace(" --master", "")
    monkeypatch.setitem(HOSTS, "single", (WebServer, command, "import"))  # Stats need a master.
    for server in (servers := start("single", "Node")):
        until("a write", lambda: (server.ask("key") or {}).get("keys"))  # noqa: B023
    for server in servers:
        server.stop()


def test_the_advice_for_a_start_cell_that_is_run_twice_works(start, short_dir):
    (notebook,) = start("notebook", "Node", members=(1,))
    cell = (short_dir / "program.py").read_text()
    advice = notebook.run(cell)["evalue"]
    assert "another node of this process" in advice
    line = advice.rpartition("begin the cell with: ")[2].partition(" (for a raftd.Node")[0]
    cell = f"{line}\n{cell}"
    notebook.reload()
    assert [notebook.run(cell)["status"] for _ in range(2)] == ["ok", "ok"]


def test_an_interrupt_of_a_cell_leaves_no_claim(start):
    (notebook,) = start("notebook", "Client")
    socket = json.loads(notebook.variables["CLUSTER"])["1"]

    def contenders():
        command = [sys.executable, "-m", "raftctl", "-s", socket, "--json", "elect", "cell"]
        listed = subprocess.check_output([*command, "--contenders"])
        return len(json.loads(listed)["data"]["contenders"])

    notebook.send("with node.lock('cell', ttl=3600), node.lock('cell', ttl=3600): pass")
    until("the holder and the waiter", lambda: contenders() == 2)
    notebook.manager.interrupt_kernel()
    assert notebook.reply()["ename"] == "KeyboardInterrupt"
    until("the claims to go", lambda: contenders() == 0)
