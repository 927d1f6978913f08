"""raftd and etcd behind one interface: three members, default settings, and links through proxies.

Each has the client ports of four members. The fourth is for a replacement.
"""

import asyncio
import contextlib
import http.client
import json
import re
import signal
import subprocess
import tempfile
from pathlib import Path

from raftctl.ports import free_port
from tests.bench import machine
from tests.etcd.servers import Port, b64
from tests.harness.ctl import raftctl
from tests.harness.processes import wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import CLIENT, Proxies

FOUNDERS = (1, 2, 3)
NEWCOMER = 4
PATIENCE = 120.0


class System:
    """A running cluster whose leader is member 1; a context manager that removes it."""

    name: str
    links: Proxies

    def __init__(self):
        self.ports = {member: Port(free_port()) for member in (*FOUNDERS, NEWCOMER)}
        self._exit = contextlib.ExitStack()

    def __enter__(self):
        with contextlib.ExitStack() as on_error:
            on_error.push(self._exit)
            self._set_up()
            for member in FOUNDERS:
                self.start(member)
            for member in FOUNDERS:
                self.wait_until_serving(member)
            wait_for("member 1 to lead", self._lead_by_first, PATIENCE)
            on_error.pop_all()
        return self

    def __exit__(self, *error):
        return self._exit.__exit__(*error)

    def wait_until_serving(self, member):
        """Wait until a member answers a linearizable read."""

        def serves():
            connection = http.client.HTTPConnection("127.0.0.1", self.ports[member].number, 1)
            with contextlib.closing(connection), contextlib.suppress(*_NO_ANSWER):
                connection.request("POST", "/v3/kv/range", json.dumps({"key": b64("constant")}))
                return connection.getresponse().status == 200
            return False

        wait_for(f"member {member} of {self.name} to serve", serves, PATIENCE)

    def put(self, key, value):
        """Write at member 1."""
        body = {"key": b64(key), "value": b64(value)}
        wait_for("a put", lambda: "header" in self.ports[1].post("kv/put", body), PATIENCE)

    def signal(self, member, number):
        self._process(member).send_signal(number)

    def end(self, member, number):
        """Send a signal, and wait until the member's process has ended."""
        self.signal(member, number)
        self._process(member).wait(PATIENCE)


_NO_ANSWER = (OSError, http.client.HTTPException)


class Raftd(System):
    name = "raftd"

    def _set_up(self):
        self._cluster = self._exit.enter_context(ProxiedCluster(len(FOUNDERS)))
        self.links = self._cluster.links
        for member in FOUNDERS:
            self._cluster[member].arguments += self._client_port(member)

    def _client_port(self, member):
        return ["--client-listen", self.ports[member].address, "--insecure-clients"]

    def _process(self, member):
        return self._cluster[member].process

    def signal(self, member, number):
        self._cluster[member].signal(number)

    def _lead_by_first(self):
        if (leader := self._cluster.leader()) != 1:
            raftctl("-s", self._cluster[leader].socket, "transfer-leader", "1")
        return leader == 1

    def start(self, member):
        self._cluster[member].start()

    def start_newcomer(self):
        self._cluster.options += self._client_port(NEWCOMER)
        self._cluster.join(NEWCOMER, 1, 2)

    def replace(self, member):
        newcomer = f"{NEWCOMER}={self._cluster[NEWCOMER].address}"
        command = ("-s", self._cluster[1].socket, "member", "replace", str(member), newcomer)
        raftctl(*command, "--dry-run")
        raftctl(*command, "--yes")
        assert NEWCOMER in self._cluster[1].status().config.voters


class _EtcdProxies(Proxies):
    """Proxies that find the dialing member in the head of its first request."""

    def __init__(self, peer_ports):
        super().__init__()
        self._members = {port: member for member, port in peer_ports.items()}

    async def read_dialer(self, reader: asyncio.StreamReader):
        head = await reader.readuntil(b"\r\n\r\n")
        if found := re.search(rb"(?i)x-peerurls: \S+:(\d+)", head):
            return self._members[int(found[1])], head
        # A probe. Raft's messages would later use its connection, and so escape every rule.
        return CLIENT, head.removesuffix(b"\r\n") + b"Connection: close\r\n\r\n"


class Etcd(System):
    name = "etcd"

    def _set_up(self):
        memory = "/dev/shm" if Path("/dev/shm").is_dir() else None  # As for raftd.
        self._folder = Path(self._exit.enter_context(tempfile.TemporaryDirectory(dir=memory)))
        self._advertised = {member: free_port() for member in self.ports}
        self._listening = {member: free_port() for member in self.ports}
        self.links = _EtcdProxies(self._advertised)
        self._exit.callback(self.links.close)
        for member in self.ports:
            self.links.listen(member, self._advertised[member], self._listening[member])
        self._processes = {}

    def _process(self, member):
        return self._processes[member]

    def _peer_url(self, member):
        return f"http://127.0.0.1:{self._advertised[member]}"

    def _status(self, member):
        return self.ports[member].post("maintenance/status", {})

    def _id(self, member):
        members = self.ports[1].post("cluster/member/list", {})["members"]
        return next(f"{int(m['ID']):x}" for m in members if self._peer_url(member) in m["peerURLs"])

    def _etcdctl(self, member, *arguments):
        command = self.ports[member].etcdctl_command(*arguments)
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def _lead_by_first(self):
        statuses = {member: self._status(member) for member in FOUNDERS}
        leaders = [m for m, s in statuses.items() if s.get("leader") == s["header"]["member_id"]]
        if leaders and leaders != [1]:
            self._etcdctl(leaders[0], "move-leader", self._id(1))
        return leaders == [1]

    def start(self, member):
        members = (*FOUNDERS, NEWCOMER) if member == NEWCOMER else FOUNDERS
        flags = {
            "name": member,
            "data-dir": self._folder / str(member),
            "listen-client-urls": f"http://{self.ports[member].address}",
            "advertise-client-urls": f"http://{self.ports[member].address}",
            "listen-peer-urls": f"http://127.0.0.1:{self._listening[member]}",
            "initial-advertise-peer-urls": self._peer_url(member),
            "initial-cluster": ",".join(f"{each}={self._peer_url(each)}" for each in members),
            "initial-cluster-state": "existing" if member == NEWCOMER else "new",
        }
        command = ["etcd", *(f"--{name}={value}" for name, value in flags.items())]
        self._processes[member] = machine.start(command, self._folder / f"{member}.log")
        self._exit.callback(machine.kill, self._processes[member])

    def _change_members(self, *arguments):
        """etcd refuses a change until its members have been connected and in sync for a while."""
        what = f"etcdctl member {arguments[0]}"
        wait_for(what, lambda: self._etcdctl(1, "member", *arguments), PATIENCE)

    def start_newcomer(self):
        url = self._peer_url(NEWCOMER)
        self._change_members("add", str(NEWCOMER), "--learner", f"--peer-urls={url}")
        self.start(NEWCOMER)

    def replace(self, member):
        old, new = self._id(member), self._id(NEWCOMER)
        self._change_members("promote", new)
        self._change_members("remove", old)


def kill(system, member):
    system.end(member, signal.SIGKILL)


def stop(system, member):
    system.end(member, signal.SIGTERM)
