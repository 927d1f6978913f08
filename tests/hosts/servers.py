"""Starts, reloads and stops the hosts. None kills a worker that hangs, so a test notices that."""

import ast
import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request
import uuid
from contextlib import ExitStack, suppress
from http.client import HTTPException

import psutil
from celery import Celery
from celery.exceptions import CeleryError
from jupyter_client.manager import KernelManager

from raftctl.ports import free_port
from tests.harness.processes import environment, wait_for

PATIENCE = 120


def until(what, condition):
    """Return the first true result of a condition."""
    return wait_for(what, condition, PATIENCE)


def is_gone(pid):
    try:
        return psutil.Process(pid).status() == "zombie"
    except psutil.NoSuchProcess:
        return True


class Server:
    """A command that runs in a folder, in a process group of its own."""

    def __init__(self, folder, command, **variables):
        self.folder, self.port = folder, free_port()
        self.command = command.format(port=self.port, python=sys.executable, venv=sys.prefix)
        self.variables = environment() | {"HOME": str(folder)} | variables
        paths = (str(folder), self.variables["PYTHONPATH"], os.environ["PYTHONPATH"])
        self.variables["PYTHONPATH"] = os.pathsep.join(paths)
        self.output = folder / f"output-{self.port}"
        self.process = None

    def start(self):
        with self.output.open("ab") as out:
            self.process = subprocess.Popen(
                self.command.split(),
                cwd=self.folder,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                start_new_session=True,
            )

    def workers(self):
        found = set()
        for child in psutil.Process(self.process.pid).children():
            with suppress(psutil.Error):
                if child.status() != "zombie" and "resource_tracker" not in str(child.cmdline()):
                    found.add(child.pid)
        return found

    def reload(self):
        if old := self.workers():
            self.process.send_signal(signal.SIGHUP)
            until("the old workers to end", lambda: all(map(is_gone, old)))
        else:  # A single process has no reload.
            self.stop()
            self.start()

    def revive(self):
        """Start it again if it has died with its only worker, as a supervisor would."""
        if self.process.poll() is not None:
            self.start()

    def stop(self):
        workers = self.workers()
        self.process.terminate()
        self.process.wait(PATIENCE)
        until("the workers to end", lambda: all(map(is_gone, workers)))

    def kill(self):
        if self.process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            print(self.output.read_text()[-3000:])


class WebServer(Server):
    def ask(self, path, data=None):
        """Return the answer; None if the server or the worker is down."""
        url = f"http://127.0.0.1:{self.port}/{path}"
        request = urllib.request.Request(url, data, method="PUT" if data else "GET")
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(request, timeout=PATIENCE) as answer:
                return json.load(answer)
        except TimeoutError:
            raise AssertionError(f"the request for {path} hangs") from None
        except OSError, HTTPException, ValueError:
            return None


class Uwsgi(WebServer):
    def __init__(self, folder, command, **variables):
        super().__init__(folder, command, **variables)
        self.variables["UWSGI_STATS"] = str(folder / f"{self.port}.stats")

    def workers(self):
        """Wait until all accept requests: uWSGI loses a signal to a worker that still loads."""

        def accepting():
            with suppress(OSError, ValueError), socket.socket(socket.AF_UNIX) as stats:
                stats.connect(self.variables["UWSGI_STATS"])
                found = json.load(stats.makefile())["workers"]
                return all(each["accepting"] and not is_gone(each["pid"]) for each in found)

        until("the workers to accept requests", accepting)
        return super().workers()


class CeleryServer(Server):
    """A command of Celery, whose broker is a folder that all with one ``queue`` share."""

    def __init__(self, folder, command, queue="", **variables):
        super().__init__(folder, command, **variables)
        name = f"celery_{queue or self.port}"
        self.queue = queue = folder / name / "queue"
        queue.mkdir(parents=True, exist_ok=True)
        folders = dict.fromkeys(("data_folder_in", "data_folder_out"), str(queue))
        settings = {
            "broker_url": "filesystem://",
            "broker_transport": "tests.hosts.broker:Transport",
            "broker_transport_options": {
                **folders,
                "control_folder": str(queue.with_name("control")),
                "polling_interval": 0.1,
            },
            "result_backend": f"file://{queue.parent}",
            "worker_enable_remote_control": False,
            "worker_lost_wait": 1,
        }
        text = "".join(f"{key} = {value!r}\n" for key, value in settings.items())
        (folder / f"{name}_settings.py").write_text(text)
        self.variables["CELERY_CONFIG_MODULE"] = f"{name}_settings"
        self.app = Celery(set_as_current=False, changes=settings)

    def run(self, task, *arguments):
        return self.app.send_task(task, arguments).get(PATIENCE, interval=0.1, propagate=False)

    def ask(self, key):
        try:
            answer = self.run("work", key)
        except CeleryError:
            raise AssertionError(f"the task for {key} hangs") from None
        return answer if isinstance(answer, dict) else None


class Notebook(Server):
    """A notebook's kernel, whose first cell is the program."""

    def __init__(self, *args, **variables):
        super().__init__(*args, **variables)
        # A context of ZeroMQ that is collected together with its sockets waits for them for ever.
        self.sockets = ExitStack()

    def start(self):
        self.sockets.close()
        # A new name each time: the former manager deletes its file whenever it is collected.
        self.manager = KernelManager(connection_file=str(self.folder / f"{uuid.uuid4()}.json"))
        with self.output.open("ab") as out:
            self.manager.start_kernel(cwd=self.folder, env=self.variables, stdout=out, stderr=out)
        self.process = self.manager.provisioner.process
        self.sockets.callback(self.manager.cleanup_resources)
        self.client = self.manager.client()
        self.client.start_channels()
        self.sockets.callback(self.client.stop_channels)
        self.client.wait_for_ready(PATIENCE)
        reply = self.run((self.folder / "program.py").read_text())
        assert reply["status"] == "ok", reply

    def send(self, cell, **expressions):
        self.sent = self.client.execute(cell, user_expressions=expressions, stop_on_error=False)

    def reply(self):
        """Return the reply to a cell; None if the kernel has died."""
        shell = self.client.shell_channel
        while True:
            until("the cell to end", lambda: shell.msg_ready() or self.process.poll() is not None)
            if not shell.msg_ready():
                return None
            if (message := shell.get_msg(PATIENCE))["parent_header"]["msg_id"] == self.sent:
                return message["content"]

    def run(self, cell, **expressions):
        self.send(cell, **expressions)
        return self.reply()

    def ask(self, key):
        reply = self.run(f"answer = json.dumps(work({key!r}))", answer="answer")
        assert reply is None or reply["status"] == "ok", reply
        text = reply and reply["user_expressions"]["answer"]["data"]["text/plain"]
        return text and json.loads(ast.literal_eval(text))

    def workers(self):
        return set()

    def stop(self):
        self.client.shutdown()
        assert self.process.wait(PATIENCE) == 0

    def kill(self):
        super().kill()
        self.sockets.close()
