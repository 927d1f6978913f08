"""The recipes for Django and Celery, with the commands of their page."""

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftctl.ports import free_port
from tests.harness.processes import DEADLINE, running_cluster
from tests.hosts.servers import CeleryServer, Uwsgi, WebServer, until
from tests.repo.tree import ROOT

PAGE = (ROOT / "man/django-celery.md").read_text()


def command_of(program):
    """Return the page's command that runs a program, without its variables."""
    (line,) = re.findall(rf"^(?:\w+=\S+ )*({program} .*)$", PAGE, re.MULTILINE)
    line = re.sub(r"\b(gunicorn|raftctl) ", r"{python} -m \1 ", line)
    return line.replace("8001", "{port}").replace("/opt/app", "{venv}")


def copy(name, folder, pattern, replacement):
    text, found = re.subn(pattern, replacement, (ROOT / "man/examples" / name).read_text())
    assert found == 1
    Path(folder, name).write_text(text)


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def started(stack, server):
    stack.callback(server.kill)
    server.start()
    return server


@pytest.mark.parametrize(("program", "kind"), [("gunicorn", WebServer), ("uwsgi", Uwsgi)])
def test_django(short_dir, stack, program, kind):
    peers = {id: f"127.0.0.1:{free_port()}" for id in (1, 2, 3)}
    copy("django_app.py", short_dir, "PEERS = .*", f"PEERS = {peers}")
    command = command_of(program)
    servers = [started(stack, kind(short_dir, command, NODE_ID=str(id))) for id in peers]
    until("a write", lambda: servers[0].ask("flags/beta", b"on") == {"beta": "on"})
    servers[0].reload()
    for server in servers:
        assert until("a read", lambda: server.ask("flags/beta")) == {"beta": "on"}  # noqa: B023
    for server in servers:
        server.stop()
        assert "NO MERCY" not in server.output.read_text()


def test_celery(short_dir, stack):
    cluster = stack.enter_context(running_cluster(3))
    client = stack.enter_context(cluster.client(timeout=DEADLINE))
    copy("celery_app.py", short_dir, '"schedule": 60', '"schedule": 0.5')
    variables = {"RAFTD": ",".join(client.sockets), "RAFTCTL_SOCKET": client.sockets[0]}

    def celery(program):
        command = command_of(program).replace("{python}", sys.executable)
        return started(stack, CeleryServer(short_dir, command, "shared", **variables))

    def reports():
        return client.kv.get("reports/latest").version

    worker = celery("celery")
    assert worker.run("report") == "written"
    with client.lock("report"):
        assert worker.run("report") == "skipped"

    beats = [celery("raftctl")]
    until("the first beat to lead", lambda: client.holder("beat"))
    beats.append(celery("raftctl"))
    until("the standby", lambda: len(client.contenders("beat")) == 2)
    until("scheduled reports", lambda: reports() > 3)
    assert ["beat v" in beat.output.read_text() for beat in beats] == [True, False]
    beats[0].kill()
    until("the second beat", lambda: "beat v" in beats[1].output.read_text())
    before = reports()
    until("its reports", lambda: reports() > before + 3)
    beats[1].stop()
    worker.stop()
    assert client.contenders("beat") == []
