"""`make patroni`: two PostgreSQL servers, led by Patroni, whose locks are in three raftd.

Patroni speaks to the client port as it does to etcd, with TLS. The programs are killed as in
production, and what PostgreSQL had acknowledged as replicated is compared with what is left.
"""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from raftctl.ports import free_port
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, wait_for

TTL: Final = 20
"""Seconds after which a primary that is not heard of loses its place: the least Patroni takes."""

PATIENCE: Final = 120.0
USER: Final = "postgres" if os.geteuid() == 0 else pwd.getpwuid(os.geteuid()).pw_name
"""PostgreSQL does not run as root."""

AS_USER: Final = (
    [
        "setpriv",
        f"--reuid={USER}",
        f"--regid={USER}",
        "--clear-groups",
        # The interpreter may lie where only root may look.
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
    ]
    if os.geteuid() == 0
    else []
)


class Postgres:
    """One PostgreSQL server and the Patroni beside it."""

    def __init__(self, folder: Path, name: str, patroni: Path, settings: dict[str, Any]) -> None:
        self.name, self.folder = name, folder / name
        self.port, self._rest = free_port(), free_port()
        self._patroni = patroni
        self._process: subprocess.Popen[bytes] | None = None
        self.folder.mkdir()
        shutil.chown(self.folder, USER)
        rest, database = (f"127.0.0.1:{port}" for port in (self._rest, self.port))
        own = {
            "name": name,
            "restapi": {"listen": rest, "connect_address": rest},
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "data_dir": f"{self.folder}/data",
                "bin_dir": str(Path(shutil.which("postgres") or "").resolve().parent),
                "pgpass": f"{self.folder}/pgpass",
                "use_unix_socket": False,
                "authentication": {
                    "superuser": {"username": "admin", "password": "secret"},
                    "replication": {"username": "copy", "password": "secret"},
                    "rewind": {"username": "rewind", "password": "secret"},
                },
                "parameters": {"unix_socket_directories": str(self.folder), "fsync": "off"},
            },
        }
        # JSON is YAML.
        self.folder.joinpath("patroni.yml").write_text(json.dumps(settings | own))

    def start(self) -> None:
        """Start Patroni, which starts PostgreSQL."""
        with self.folder.joinpath("log").open("ab") as log:
            self._process = subprocess.Popen(
                [*AS_USER, self._patroni, "patroni.yml"],
                cwd=self.folder,
                stdout=log,
                stderr=log,
                env={"PATH": os.environ["PATH"], "HOME": str(self.folder)},
                start_new_session=True,
            )

    def kill(self, number: signal.Signals = signal.SIGKILL) -> None:
        """Kill both, as when a host fails."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        with contextlib.suppress(OSError, ValueError):
            pid_file = self.folder / "data/postmaster.pid"
            pid = int(pid_file.read_text().split()[0])
            os.kill(pid, number)
            if number != signal.SIGKILL:
                wait_for("PostgreSQL to end", lambda: not pid_file.exists())

    def says(self, path: str) -> dict[str, Any]:
        """Return what Patroni answers; nothing if it does not."""
        try:
            with urllib.request.urlopen(
                f"http://127.0.0.1:{self._rest}/{path}", timeout=3
            ) as found:
                answer: dict[str, Any] = json.load(found)
        except OSError, ValueError:
            return {}
        return answer

    def writable(self) -> bool:
        """Return whether PostgreSQL itself takes writes."""
        return psql(self.port, "SELECT NOT pg_is_in_recovery()") == ["t"]


def connection(*ports: int) -> str:
    """Return how to connect to the server that takes writes, or to the only one."""
    hosts = ",".join("127.0.0.1" for _ in ports)
    wanted = "read-write" if len(ports) > 1 else "any"
    return (
        f"host={hosts} port={','.join(map(str, ports))} user=admin password=secret "
        f"dbname=postgres connect_timeout=2 target_session_attrs={wanted}"
    )


def psql(port: int, query: str) -> list[str]:
    """Return the lines of a query's answer; none if there is no answer."""
    done = subprocess.run(
        ["psql", "-XAtq", connection(port), "-c", query],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    return done.stdout.split()


class Writer(threading.Thread):
    """Inserts numbers, one after the other, into whichever server takes writes."""

    def __init__(self, ports: list[int]) -> None:
        super().__init__(daemon=True)
        self._ports = ports
        self._stopped = threading.Event()
        self._session: subprocess.Popen[str] | None = None
        self.acknowledged: list[int] = []

    def run(self) -> None:
        number = 0
        while not self._stopped.is_set():
            self._session = session = subprocess.Popen(
                ["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", connection(*self._ports)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                text=True,
            )
            assert session.stdin is not None
            assert session.stdout is not None
            with contextlib.suppress(OSError):
                while not self._stopped.is_set():
                    number += 1
                    session.stdin.write(f"INSERT INTO written VALUES ({number}) RETURNING n;\n")
                    session.stdin.flush()
                    # Only a commit that the standby has confirmed is answered.
                    if session.stdout.readline().strip() != str(number):
                        break
                    self.acknowledged.append(number)
                    time.sleep(0.005)
            session.kill()
            session.wait()
            self._stopped.wait(0.2)

    def stop(self) -> None:
        """Stop, also if an insert waits for a standby."""
        self._stopped.set()
        if self._session is not None:
            self._session.kill()
        self.join()


def said(line: str) -> None:
    """Print a line with the time since the start."""
    print(f"{time.monotonic() - _STARTED:6.1f} s  {line}", flush=True)


_STARTED: Final = time.monotonic()


class Trial:
    """The steps, on running programs."""

    def __init__(self, cluster: Cluster, servers: list[Postgres]) -> None:
        self.cluster, self.servers = cluster, servers
        self.writer = Writer([server.port for server in servers])

    def primary(self) -> Postgres | None:
        """Return the server that takes writes; there is never more than one."""
        found = [server for server in self.servers if server.writable()]
        assert len(found) < 2, "two servers take writes"
        return found[0] if found else None

    def ready(self) -> Postgres:
        """Wait until there is a primary with a synchronous standby; return it."""
        found: Postgres | None = None

        def replicated() -> bool:
            nonlocal found
            found = self.primary()
            return found is not None and "sync" in psql(
                found.port, "SELECT sync_state FROM pg_stat_replication"
            )

        wait_for("a primary with a synchronous standby", replicated, PATIENCE)
        assert found is not None
        return found

    def writes(self) -> None:
        """Wait until writes are acknowledged again."""
        before = len(self.writer.acknowledged)
        wait_for("writes", lambda: len(self.writer.acknowledged) > before + 20, PATIENCE)

    def nothing_lost(self, server: Postgres) -> None:
        """Fail if a number that was acknowledged before is missing."""
        acknowledged = set(self.writer.acknowledged)
        found = set(map(int, psql(server.port, "SELECT n FROM written")))
        assert acknowledged <= found, f"lost: {sorted(acknowledged - found)[:10]}"
        said(f"all {len(acknowledged)} acknowledged rows are there")

    def run(self) -> None:
        """Go through all failures."""
        first = self.ready()
        psql(first.port, "CREATE TABLE written (n int PRIMARY KEY)")
        self.writer.start()
        self.writes()
        said(f"{first.name} is the primary, the other its synchronous standby; rows are written")

        leader = self.cluster.leader()
        timeline = first.says("patroni")["timeline"]
        self.cluster[leader].kill()
        said(f"killed raftd {leader}, the leader")
        end = time.monotonic() + TTL + 5
        while time.monotonic() < end:
            assert self.primary() is first, "PostgreSQL failed over"
            time.sleep(0.5)
        assert first.says("patroni")["timeline"] == timeline
        self.writes()
        said(f"no failover of PostgreSQL within {TTL + 5} s: {first.name} is the primary as before")
        self.cluster.start(leader)

        first.kill()
        killed = time.monotonic()
        said(f"killed {first.name}, the primary")
        second = next(server for server in self.servers if server is not first)
        wait_for("the standby to be promoted", second.writable, PATIENCE)
        took = time.monotonic() - killed
        said(f"{second.name} was promoted after {took:.1f} s")
        assert took < TTL + 10, "that is much longer than the time to live"
        self.nothing_lost(second)
        first.start()
        assert self.ready() is second
        self.writes()
        said(f"{first.name} is back as the synchronous standby; rows are written")

        stopped = [node.id for node in self.cluster.running()][:2]
        for node_id in stopped:
            self.cluster[node_id].kill()
        killed = time.monotonic()
        said(f"killed raftd {stopped[0]} and {stopped[1]}, a majority")
        wait_for("the primary to be demoted", lambda: self.primary() is None, PATIENCE)
        took = time.monotonic() - killed
        said(f"{second.name} takes no writes any more after {took:.1f} s")
        assert took < TTL + 10, "that is much longer than the time to live"
        self.cluster.start(*stopped)
        last = self.ready()
        self.writes()
        said(f"the majority is back: {last.name} is the primary, rows are written")
        self.writer.stop()
        self.nothing_lost(last)


@contextlib.contextmanager
def raftds() -> Iterator[tuple[Cluster, dict[str, Any]]]:
    """Run three raftd with TLS; yield them, and how Patroni reaches them."""
    with Cluster(3, "--state-machine", "kv") as cluster:
        cluster.folder.chmod(0o755)
        tls = cluster.folder / "tls"
        raftctl("tls", "init", "--cluster", "patroni", "--dir", tls)
        raftctl("tls", "issue", "1", "2", "3", "--host", "127.0.0.1", "--dir", tls)
        raftctl("tls", "issue-client", "patroni", "--read-write", "--dir", tls)
        hosts = []
        for node in cluster.nodes.values():
            hosts.append(f"127.0.0.1:{free_port()}")
            node.arguments += [
                "--tls-ca",
                f"{tls}/ca.crt",
                "--tls-cert",
                f"{tls}/node-{node.id}.crt",
                "--tls-key",
                f"{tls}/node-{node.id}.key",
                "--client-ca",
                f"{tls}/client-ca.crt",
                "--client-listen",
                hosts[-1],
            ]
        tls.chmod(0o755)
        shutil.chown(tls / "client-patroni.key", USER)
        cluster.start()
        files = {"cacert": "ca.crt", "cert": "client-patroni.crt", "key": "client-patroni.key"}
        paths = {name: str(tls / file) for name, file in files.items()}
        yield cluster, {"hosts": hosts, "protocol": "https", **paths}


def main() -> None:
    """Run everything, print it, and leave nothing behind."""
    if shutil.which("postgres") is None or shutil.which("psql") is None:
        sys.exit("make patroni needs PostgreSQL (Debian: postgresql) with `postgres` on the PATH")
    patroni = Path(sys.argv[1]).resolve()
    with raftds() as (cluster, etcd3):
        settings = {
            "scope": "demo",
            "etcd3": etcd3,
            "bootstrap": {
                "dcs": {
                    "ttl": TTL,
                    "loop_wait": 2,
                    "retry_timeout": 5,
                    # Without a standby no write is acknowledged.
                    "synchronous_mode": True,
                    "synchronous_mode_strict": True,
                    "postgresql": {"use_pg_rewind": True, "parameters": {"wal_log_hints": "on"}},
                },
                "initdb": ["data-checksums", {"encoding": "UTF8"}, {"locale": "C"}],
                "pg_hba": [
                    "host replication copy 127.0.0.1/32 md5",
                    "host all all 127.0.0.1/32 md5",
                ],
            },
        }
        servers = [Postgres(cluster.folder, name, patroni, settings) for name in ("pg1", "pg2")]
        trial = Trial(cluster, servers)
        try:
            for server in servers:
                server.start()
            trial.run()
        except BaseException:
            for log in cluster.folder.glob("pg*/log"):
                print(f"---- {log}\n{log.read_text(errors='replace')[-3000:]}", file=sys.stderr)
            raise
        finally:
            for server in servers:
                server.kill(signal.SIGQUIT)  # After SIGKILL its shared memory would remain.


main()
