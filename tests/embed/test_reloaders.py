"""Under the reloaders of real web servers, an edited replicated method takes effect."""

import os
import signal
import subprocess
import sys
import time
import urllib.request
from contextlib import contextmanager, suppress
from http.client import HTTPException

import pytest

from raftctl.ports import free_port
from tests.harness.processes import environment, wait_for

SHOP = """
import os, sys, raftd

class Shop(raftd.Replicated):
    def __init__(self):
        self.total = 0

    @raftd.replicated
    def sell(self):
        self.total += {price}
        return self.total

shop = Shop()
node = raftd.{kind}(
    1, {{1: "127.0.0.1:{peer}"}}, data_dir="data", state_machine=shop, election_timeout=0.2,
    heartbeat=0.02,
)

def answer(path):
    return str(shop.sell() if path.endswith("sell") else {price})
"""

FLASK = """
node.start()
import flask, multiprocessing
# Otherwise the debugger's semaphore has a name, and outlives the killed processes.
multiprocessing.set_start_method("fork")
app = flask.Flask(__name__)
app.get("/<path>")(answer)
if __name__ == "__main__":
    app.run(port={port}, debug=True)
"""

ASGI = """
async def app(scope, receive, send):
    await send(dict(type="http.response.start", status=200))
    await send(dict(type="http.response.body", body=answer(scope["path"]).encode()))

{start}
if __name__ == "__main__":
    import uvicorn
    uvicorn.run("app:app", port={port}, reload=True, lifespan="off")
"""

DJANGO = """
node.start()
from django.conf import settings
from django.core.management import execute_from_command_line
from django.http import HttpResponse
from django.urls import path
settings.configure(DEBUG=True, SECRET_KEY="key", ROOT_URLCONF=__name__)
urlpatterns = [path("<name>", lambda request, name: HttpResponse(answer(name)))]
execute_from_command_line(["app.py", "runserver", "{port}"])
"""

SERVERS = {
    "flask": (FLASK, "app.py"),
    "flask run": (FLASK, "-m flask run --debug --port {port}"),
    "uvicorn": (ASGI, "app.py"),
    "uvicorn --reload": (ASGI, "-m uvicorn app:app --reload --lifespan off --port {port}"),
    "django": (DJANGO, "app.py"),
}


class Program:
    def __init__(self, folder, text, kind):
        self.folder, self.text = folder, SHOP + text
        self.values = {"kind": kind, "peer": free_port(), "port": free_port()}
        self.values["start"] = "node.start()"

    def write(self, price):
        draft = self.folder / "draft"
        draft.write_text(self.text.format(price=price, **self.values))
        draft.rename(self.folder / "app.py")

    @contextmanager
    def running(self, arguments):
        with (self.folder / "output").open("w") as out:
            process = subprocess.Popen(
                [sys.executable, *arguments.format(**self.values).split()],
                cwd=self.folder,
                env=environment(),
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                start_new_session=True,
            )
        try:
            yield process
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(self.output())

    def output(self):
        return (self.folder / "output").read_text()

    def get(self, path):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{self.values['port']}/{path}", timeout=60) as answer:
            return int(answer.read())

    def wait_for_price(self, price):
        """Wait until the server runs the code with this price."""

        def serves():
            with suppress(OSError, HTTPException, ValueError):
                if self.get("price") == price:
                    return True
                # A reloader misses an edit that is older than its first look at the files.
                if time.time() > (self.folder / "app.py").stat().st_mtime + 10:
                    (self.folder / "app.py").touch()
            return False

        wait_for(f"the price {price}", serves, 120)

    def host(self):
        return int((self.folder / "data/LOCK").read_text() or 0)


@pytest.mark.parametrize(
    ("server", "kind"),
    [
        ("flask", "SharedNode"),
        *(
            pytest.param(server, kind, marks=pytest.mark.long)
            for server, kind in [
                ("flask", "BlockingNode"),
                ("flask run", "SharedNode"),
                ("uvicorn", "SharedNode"),
                ("uvicorn --reload", "SharedNode"),
                ("django", "SharedNode"),
                ("django", "BlockingNode"),
            ]
        ),
    ],
)
def test_an_edited_method_takes_effect_and_earlier_calls_keep_their_results(
    short_dir, server, kind
):
    text, arguments = SERVERS[server]
    program = Program(short_dir, text, kind)
    program.write(1)
    with program.running(arguments) as parent:
        program.wait_for_price(1)
        assert program.get("sell") == 1
        wait_for("the child to host", lambda: program.host() not in (0, parent.pid))
        for price, total in ((10, 11), (100, 111)):
            program.write(price)
            program.wait_for_price(price)
            assert program.get("sell") == total
    assert "Traceback" not in program.output()


@pytest.mark.long
def test_calls_are_stored_in_time_if_the_server_is_imported_after_the_start(short_dir):
    text = """
import signal, threading
node.start()
sys.modules["uvicorn.supervisors.basereload"] = sys
print("total", shop.sell(), flush=True)
# The node's own timers run in order, however busy the machine is.
loop = node._node._running().loop
loop.call_soon_threadsafe(loop.call_later, 0.06, os.kill, os.getpid(), signal.SIGKILL)
threading.Event().wait()
"""
    program = Program(short_dir, text, "BlockingNode")
    for price, total in ((1, 1), (10, 11)):
        program.write(price)
        with program.running("app.py") as process:
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        assert f"total {total}" in program.output().splitlines()


@pytest.mark.long
def test_a_parent_keeps_a_node_that_no_child_starts(short_dir):
    program = Program(short_dir, ASGI, "SharedNode")
    program.values["start"] = 'if __name__ == "__main__": node.start()'
    program.write(1)
    with program.running("app.py") as parent:
        program.wait_for_price(1)
        program.write(10)
        program.wait_for_price(10)
        assert (program.get("sell"), program.host()) == (1, parent.pid)


def test_a_process_with_edited_code_warns_of_a_host_that_is_no_known_reloader(short_dir):
    text = """
import subprocess, time
node.start()
if sys.argv[1:] == ["parent"]:
    # Only the edit in between is a reason to warn.
    subprocess.run([sys.executable, "app.py"])
    print("edited", flush=True)
    os.utime("app.py", (time.time() + 1, time.time() + 1))
    subprocess.run([sys.executable, "app.py"])
    print("hosting:", node.is_host, flush=True)
"""
    program = Program(short_dir, text, "SharedNode")
    program.write(1)
    with program.running("app.py parent"):
        wait_for("its end", lambda: "hosting:" in program.output(), 120)
    before, _, after = program.output().partition("edited\n")
    assert "older code" not in before
    assert all(words in after for words in ("older code", "Shop", "hosting: True"))
