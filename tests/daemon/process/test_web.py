"""The HTTP port of a node: metrics, probes, and the live page."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import gc
import http.client
import json
import re
import select
import signal
import socket
import subprocess
import time
import zlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftctl.ports import free_port
from raftd.service.capacity import places
from raftd.telemetry.events import Event, EventLog
from raftd.telemetry.logger import new_log
from raftd.telemetry.timing import Durations
from raftd.web import metrics
from raftd.web.connection import ConnectionPool
from raftd.web.metrics import TEXTS
from raftd.web.overview import is_public, public_event
from raftd.web.pages import load_page
from raftd.web.server import Answer, HttpServer, Limits, Request
from tests.daemon.process.watched import Watched, Web
from tests.harness.ctl import run_ctl
from tests.harness.needs import needs
from tests.harness.processes import Cluster, wait_for
from tests.repo.tree import ROOT


@pytest.fixture(scope="module")
def running() -> Iterator[Watched]:
    with Watched(3) as made:
        made.start()
        with made.client() as client:
            for n in range(50):
                client.propose(b"%d" % n)
        yield made


@pytest.fixture
def cluster(running: Watched) -> Watched:
    running.start()
    return running


# --- metrics ----------------------------------------------------------------------------------


def test_metrics_of_leader_and_follower(cluster: Watched) -> None:
    leader = cluster.settle()
    follower = next(i for i in cluster.nodes if i != leader)
    with cluster[follower].client() as client:
        for n in range(20):
            client.propose(b"%d" % n)
        with contextlib.suppress(Exception):
            client.propose(b"x" * (2 << 20))
    index = cluster.catch_up()
    mine, theirs = cluster.web[leader].metrics(), cluster.web[follower].metrics()
    for found, leads in ((mine, 1), (theirs, 0)):
        assert found[("raftd_has_leader",)] == 1
        assert found[("raftd_is_leader",)] == leads
        assert found[("raftd_leader_id",)] == leader
        assert found[("raftd_term",)] >= 2
        assert found[("raftd_commit_index",)] == found[("raftd_applied_index",)] == index
        assert found[("raftd_members", "voter")] == 3
        assert found[("raftd_health", "healthy")] == 1
        assert found[("raftd_failure_tolerance",)] == 1
        assert found[("raftd_joint",)] == 0
        assert found[("raftd_fsync_duration_seconds_count",)] > 10
        assert found[("raftd_apply_duration_seconds_bucket", "+Inf")] > 10
        assert found[("raftd_storage_bytes",)] > 0
        assert found[("raftd_storage_free_bytes",)] > 0
        assert found[("process_resident_memory_bytes",)] > 2**20
        other = follower if leads else leader
        assert found[("raftd_peer_reachable", str(other))] == 1
    assert mine[("raftd_role", "leader")] == theirs[("raftd_role", "follower")] == 1
    assert theirs[("raftd_proposals_total", "applied")] >= 20
    assert theirs[("raftd_propose_duration_seconds_count",)] >= 20
    assert theirs[("raftd_proposals_forwarded_total",)] >= 20
    # Only a leader knows the progress of its peers.
    assert mine[("raftd_peer_lag_entries", str(follower))] == 0
    assert mine[("raftd_peer_match_index", str(follower))] == index
    assert mine[("raftd_peer_progress", str(follower), "replicate")] == 1
    assert ("raftd_peer_lag_entries", str(leader)) not in mine
    assert not [key for key in theirs if key[0] == "raftd_peer_lag_entries"]
    # The admin socket serves the same metrics.
    with cluster[leader].client() as client:
        assert "raftd_is_leader 1" in client.metrics()


def test_the_windows_of_an_idle_node_are_fully_open(cluster: Watched) -> None:
    def fully_open(web: Web) -> bool:
        found = web.metrics()
        most = found[("raftd_proposals_pending_max",)]
        return found[("raftd_window", "proposals")] == found[("raftd_window", "reads")] == most

    # One slow request, as on a busy machine, narrows a window for a second.
    wait_for("the windows to open", lambda: all(map(fully_open, cluster.web.values())))


def test_metrics_are_well_formed(cluster: Watched) -> None:
    status, body, headers = cluster.web[1].get("/metrics")
    assert (status, headers["Content-Type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    text = body.decode()
    assert text.endswith("\n")
    families = list(text_string_to_metric_families(text))
    names = [family.name for family in families]
    assert len(names) == len(set(names))
    # The manual lists the names that are in the code; these are the served ones.
    listed = {name.removesuffix("_total") for name in TEXTS if name.startswith("raftd_")}
    assert {name for name in names if name.startswith("raftd_")} <= listed
    for family in families:
        assert family.documentation.endswith((".", "name.", "seconds.")) or "process" in family.name
        assert re.fullmatch(r"(raftd|process)_[a-z0-9_]+", family.name)


def test_refusals_are_counted(cluster: Watched) -> None:
    before = cluster.web[1].metrics().get(("raftd_refused_connections_total", "bad_frame"), 0)
    host, port = cluster[1].address.split(":")
    with socket.create_connection((host, int(port)), timeout=10) as sock:
        sock.sendall(b"\xff" * 64)
        assert sock.recv(10) == b""
    after = cluster.web[1].metrics()[("raftd_refused_connections_total", "bad_frame")]
    assert after == before + 1


def test_the_dashboard_uses_existing_metrics(cluster: Watched) -> None:
    dashboard = json.loads((ROOT / "raftd/deploy/grafana/raftd.json").read_text())
    leader = cluster.settle()
    there = {key[0] for web in cluster.web.values() for key in web.metrics()}
    # These exist only with TLS, or when something was refused.
    there |= {"raftd_tls_not_after_seconds", "raftd_tls_ca_not_after_seconds"}
    there |= {"raftd_refused_messages_total", "raftd_refused_connections_total"}
    asked = set()
    for panel in dashboard["panels"]:
        for target in panel.get("targets", []):
            asked |= set(re.findall(r"\b(?:raftd|process)_[a-z_]+", target["expr"]))
    assert asked - there == set()
    assert len(asked) > 25
    ids = [panel["id"] for panel in dashboard["panels"]]
    assert len(set(ids)) == len(ids)
    assert leader


# --- probes -----------------------------------------------------------------------------------


@pytest.mark.long
def test_without_a_quorum_a_node_is_live_but_not_ready(cluster: Watched) -> None:
    for web in cluster.web.values():
        assert (web.status("/livez"), web.status("/readyz")) == (200, 200)
    cluster[2].kill()
    cluster[3].signal(signal.SIGSTOP)  # Its host still acknowledges what it is sent.
    web = cluster.web[1]
    wait_for("node 1 to be unready", lambda: web.status("/readyz") == 503)
    assert web.status("/livez") == 200
    missing = b"no quorum: 1 of 3 voters reachable"
    wait_for("node 1 to say why", lambda: missing in web.get("/readyz")[1])
    assert web.get("/status.json")[0] == 200
    cluster[3].signal(signal.SIGCONT)
    cluster.start()
    wait_for("node 1 to be ready", lambda: web.status("/readyz") == 200)


def test_a_node_that_stops_is_not_ready_while_it_stops() -> None:
    with Watched(3, "--shutdown-timeout", "20s") as cluster:
        cluster.start()
        leader = cluster.settle()
        # The others are paused, so the handover takes its full timeout.
        others = [node for node in cluster.nodes.values() if node.id != leader]
        for node in others:
            node.signal(signal.SIGSTOP)
        cluster[leader].signal(signal.SIGTERM)
        web = cluster.web[leader]
        wait_for("the leader to be unready", lambda: web.status("/readyz") == 503)
        assert web.get("/readyz")[1] == b"stopping\n"
        for node in others:
            node.signal(signal.SIGCONT)
        assert cluster[leader].wait() == 0


# --- the server -------------------------------------------------------------------------------


def test_unknown_paths_and_methods(cluster: Watched) -> None:
    web = cluster.web[1]
    status, body, _ = web.get("/nothing")
    assert status == 404
    assert b"/livez, /metrics" in body
    status, _, headers = web.get("/metrics", "POST")
    assert (status, headers["Allow"]) == (405, "GET, HEAD")
    assert web.get("/livez", "HEAD")[:2] == (200, b"")
    assert web.get("/livez?probe=1")[0] == 200


def test_pages_are_not_served_under_foreign_names(cluster: Watched) -> None:
    """With DNS rebinding, a page on the internet sends requests with its own name."""
    web = cluster.web[1]

    def asked(path: str, host: str) -> bytes:
        return web.raw(f"GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n".encode()).split()[1]

    for path in ("/", "/status.json"):
        assert asked(path, "evil.example:7080") == b"421"
        for host in (f"127.0.0.1:{web.port}", "localhost", "[::1]:7080", "raftd-0"):
            assert asked(path, host) == b"200"
    assert asked("/metrics", "db1.example.com:7080") == b"200"


def test_probes_are_served_despite_many_idle_connections(cluster: Watched) -> None:
    web = cluster.web[1]
    with contextlib.ExitStack() as stack:
        for _ in range(200):
            stack.enter_context(socket.create_connection(("127.0.0.1", web.port), timeout=10))
        assert web.status("/livez") == 200


Handle = Callable[[Request], Awaitable[Answer]]


@asynccontextmanager
async def serving(handle: Handle, limits: Limits) -> AsyncGenerator[int]:
    """Run a server; yield its port."""
    server = HttpServer(handle, limits, new_log())
    port = free_port()
    await server.listen(f"127.0.0.1:{port}")
    try:
        yield port
    finally:
        server.close()


def test_bodies_streams_and_limits() -> None:
    async def pieces() -> AsyncGenerator[bytes]:
        for _ in range(3):
            yield b"x" * 1000

    async def handle(request: Request) -> Answer:
        if request.path == "/stream":
            return Answer(200, pieces())
        if request.path == "/fails":
            raise ValueError
        return Answer(200, request.body + request.headers.get("x-more", "").encode())

    def client(port: int) -> None:
        raw = Web(port).raw
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
        for _ in range(3):  # On one connection.
            connection.request("POST", "/", b"abc", {"X-More": "def"})
            assert connection.getresponse().read() == b"abcdef"
            connection.request("GET", "/stream")
            assert connection.getresponse().read() == b"x" * 3000
            connection.request("GET", "/fails")
            answer = connection.getresponse()
            assert (answer.status, answer.read()[:11]) == (500, b"this failed")
        # Pipelined requests are answered in order.
        many = b"POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\n"
        last = b"GET / HTTP/1.1\r\nX-More: end\r\nConnection: close\r\n\r\n"
        answers = raw(many + b"1" + many + b"2" + last)
        assert re.findall(rb"\r\n\r\n(\w+)", answers) == [b"1HTTP", b"2HTTP", b"end"]
        assert raw(b"hello\r\n\r\n").split()[1] == b"400"
        assert raw(b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 2000 + b"\r\n").split()[1] == b"431"
        with socket.create_connection(("127.0.0.1", port), timeout=10) as endless:
            endless.sendall(b"GET / HTTP/1.1\r\nA: ")
            while not select.select([endless], [], [], 0.05)[0]:
                endless.sendall(b"b" * 9000)
            assert endless.recv(12) == b"HTTP/1.1 431"
        # Of two clients whose requests take too much memory together, the faster one is served.
        with socket.create_connection(("127.0.0.1", port), timeout=10) as slow:
            slow.sendall(b"POST / HTTP/1.1\r\nContent-Length: 6000\r\n\r\n" + b"x" * 5999)
            raw(last)  # By its answer the server has read what was sent before.
            connection.request("POST", "/", b"y" * 7000)
            assert connection.getresponse().read() == b"y" * 7000
            with contextlib.suppress(ConnectionError):
                assert slow.recv(1) == b""
        smuggled = (
            b"POST / HTTP/1.1\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"
        )
        assert raw(smuggled).split()[1] == b"400"
        # Most clients read the answer only after they have sent everything.
        for body in bytes(8001), bytes(20_000_000), [b"x"] * 6000:
            connection.request("POST", "/", body)
            with connection.getresponse() as answer:
                assert answer.status == 413

    def idle(port: int) -> None:
        """Idle connections are closed in time: without, during, and after a request."""
        raw = Web(port).raw
        assert raw(b"") == raw(b"GET / HT") == b""
        assert b" 413 " in raw(b"POST / HTTP/1.1\r\nContent-Length: 99999\r\n\r\n" + bytes(9000))
        offers = b"Upgrade: h2c\r\nConnection: Upgrade\r\nExpect: 100-continue\r\n"
        answers = raw(b"POST / HTTP/1.1\r\n" + offers + b"Content-Length: 3\r\n\r\nabc")
        assert re.findall(rb"HTTP/1.1 (\d+)", answers) == [b"100", b"200"]
        assert answers.endswith(b"abc")

    async def main() -> None:
        for use, wait in (client, 60), (idle, 1):
            limits = Limits(9, body_bytes=8000, request=wait, idle=wait, held_bytes=10_000)
            async with serving(handle, limits) as port:
                await asyncio.to_thread(use, port)

    asyncio.run(main())


def test_a_client_with_many_busy_connections_keeps_no_other_out() -> None:
    pool = ConnectionPool(Limits(), Mock(), places("connections", 3, Mock()), Mock())
    names = ("many", "one", "many", "many", "new", "another")
    made = [Mock(client=name, busy=True, held=0, idle_since=0) for name in names]
    admitted = [pool.admit(each, 0) is None for each in made]
    assert admitted == [True, True, True, False, True, False]
    assert [each.abort.called for each in made] == [True, False, False, False, False, False]


@pytest.mark.parametrize("leaves", [True, False])
def test_a_stream_ends_when_its_client_leaves_or_does_not_read(leaves: bool) -> None:
    ended = asyncio.Event()

    async def endless() -> AsyncGenerator[bytes]:
        try:
            yield b"first"
            if leaves:
                await asyncio.Event().wait()
            while True:
                yield b"x" * 100_000
        finally:
            ended.set()

    async def handle(request: Request) -> Answer:
        return Answer(200, endless())

    async def main() -> None:
        async with serving(handle, Limits() if leaves else Limits(write=0.1)) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=2**10)
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            await reader.readuntil(b"first")
            if leaves:
                # A client whose host is gone does not close: the kernel asks for it.
                wait_for("a timer for keep-alive", lambda: keeps_alive(port))
                writer.close()
            await asyncio.wait_for(ended.wait(), 20)
            writer.close()

    gc.disable()  # The garbage collector would end the stream as well.
    try:
        asyncio.run(main())
    finally:
        gc.enable()


def keeps_alive(port: int) -> bool:
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return any(row[1].endswith(f":{port:04X}") and row[5].startswith("02") for row in rows)


def test_without_metrics_listen_there_is_no_http_port() -> None:
    with Cluster(1) as cluster:
        cluster.start()
        listening = Path(f"/proc/{cluster[1].pid}/net/tcp").read_text()
        inodes = {
            link.readlink().name
            for link in Path(f"/proc/{cluster[1].pid}/fd").iterdir()
            if link.is_symlink()
        }
        own = [
            line.split()[1]
            for line in listening.splitlines()[1:]
            if line.split()[3] == "0A" and f"socket:[{line.split()[9]}]" in inodes
        ]
        assert len(own) == 1


def test_a_port_in_use_ends_the_start() -> None:
    with Watched(1) as cluster, socket.create_server(("127.0.0.1", cluster.web[1].port)):
        cluster[1].start()
        assert cluster[1].wait() == 1
        assert "cannot listen on --metrics-listen" in cluster[1].last_lines()


# --- the page ---------------------------------------------------------------------------------


def test_the_page_loads_nothing_from_other_hosts() -> None:
    page, policy = load_page()
    text = page.decode()
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    assert "*" not in policy
    found = set(re.findall(r"https?://[^\s\"')<]+", text))
    assert {url for url in found if not url.startswith("http://www.w3.org/2000/svg")} == set()
    assert not re.search(r"<(script|link|img|iframe)[^>]+(src|href)=\"(?!data:|/)", text)
    # Values from the network are inserted as text, never as markup.
    assert "innerHTML" not in text
    assert "insertAdjacent" not in text
    assert "eval(" not in text
    assert not re.search(r"\son[a-z]+=", text)


def test_the_page_has_the_data_of_raftctl_status(cluster: Watched) -> None:
    leader = cluster.settle()
    index = cluster.catch_up()
    shown: dict[str, Any] = {}

    def complete() -> bool:
        nonlocal shown
        shown = json.loads(cluster.web[2].get("/status.json")[1])
        return [m["status"] and m["status"]["applied"] for m in shown["status"]["members"]] == [
            index
        ] * 3

    wait_for("all members to be shown", complete)
    told = run_ctl("-s", str(cluster[2].socket), "status", "--cluster", "--json").data
    assert shown["status"].keys() == told.keys()
    assert shown["status"]["health"] == told["health"]
    assert shown["status"]["leader"] == leader
    assert {row["state"] for row in shown["progress"]["rows"]} == {"self", "replicate"}
    assert set(shown["events"][0]) == {*Event._fields, "text"}


@pytest.fixture(scope="module")
def profile(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("chromium")


def browse(url: str, profile: Path, *options: str) -> str:
    """Open a page in a browser for some seconds; return its markup."""
    done = subprocess.run(
        [
            "chromium",
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            f"--user-data-dir={profile}",
            "--enable-logging=stderr",
            "--virtual-time-budget=5000",
            *options,
            url,
        ],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    if done.returncode != 0:
        pytest.skip(f"chromium does not run here: {done.stderr[-500:]}")
    # The page causes no error and does not violate its own policy.
    complaints = [line for line in done.stderr.splitlines() if "CONSOLE" in line]
    assert not complaints, complaints
    return done.stdout


def visible(markup: str) -> str:
    body = markup.split("<body", 1)[1].split("<script>", 1)[0]
    return " ".join(re.sub(r"<[^>]+>", " ", body).split())


@needs("chromium")
def test_the_page_in_a_browser(cluster: Watched, profile: Path) -> None:
    leader = cluster.settle()
    markup = browse(f"http://127.0.0.1:{cluster.web[1].port}/", profile, "--dump-dom")
    assert 'data-ready="yes"' in markup
    text = visible(markup)
    assert "healthy" in text
    assert f"node {leader}" in text
    assert "node 1 (this)" in text
    for node in cluster.nodes.values():
        assert node.address in text
    assert text.count("follower") >= 2
    assert "leadership" in text
    assert "1 failure" in text
    assert "does not answer" not in text


@needs("chromium")
def test_the_page_of_a_degraded_cluster(cluster: Watched, profile: Path) -> None:
    cluster[3].kill()
    wait_for(
        "the health to be degraded",
        lambda: (
            json.loads(cluster.web[1].get("/status.json")[1])["status"]["health"]["state"]
            == "degraded"
        ),
    )
    text = visible(browse(f"http://127.0.0.1:{cluster.web[1].port}/", profile, "--dump-dom"))
    assert "degraded" in text
    assert "node 3 is not reachable" in text
    assert "0 failures" in text


@needs("chromium")
@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_the_page_is_drawn_in_both_schemes(cluster: Watched, profile: Path, scheme: str) -> None:
    picture = profile / f"{scheme}.png"
    options = ["--blink-settings=preferredColorScheme=" + ("0" if scheme == "dark" else "1")]
    options += [f"--screenshot={picture}", "--window-size=1200,900", "--hide-scrollbars"]
    browse(f"http://127.0.0.1:{cluster.web[1].port}/", profile, *options)
    assert picture.stat().st_size > 20_000
    assert (max(corner(picture.read_bytes())) < 64) == (scheme == "dark")


def corner(png: bytes) -> bytes:
    """Return red, green and blue of the first pixel, which no filter of PNG changes."""
    return zlib.decompressobj().decompress(png[png.index(b"IDAT") + 4 :], 4)[1:]


def test_each_scheme_defines_every_colour_with_enough_contrast() -> None:
    page = load_page()[0].decode()
    light_css, _, rest = page.partition("@media (prefers-color-scheme: dark)")
    light, dark = (
        dict(re.findall(r"--([\w-]+): #(\w{6})", css))
        for css in (light_css, rest.partition("}")[0])
    )
    assert light.keys() == dark.keys() >= {"page", "card", "text"}

    def luminance(colour: str) -> float:
        red, green, blue = ((part / 255) ** 2.2 for part in bytes.fromhex(colour))
        return 0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05

    for name in ("text", "dim", "accent", "good", "warn", "bad"):
        assert luminance(light["card"]) / luminance(light[name]) > 4, name
        assert luminance(dark[name]) / luminance(dark["card"]) > 4, name


def test_the_port_shows_nothing_that_clients_wrote() -> None:
    port = free_port()
    client_port = ["--client-listen", f"127.0.0.1:{port}", "--insecure-clients"]
    with Watched(1, "--state-machine", "kv", *client_port) as cluster:
        cluster.start()
        key = base64.b64encode(b"secret-key").decode()
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as remote:
            remote.request("POST", "/v3/kv/put", json.dumps({"key": key, "value": key}))
            assert remote.getresponse().status == 200
        with cluster.client() as client:
            client.kv.put("secret-local", "secret-value", idempotency_key="secret-id")
            assert "secret-key" in str(list(client.events()))
        for path in ("/", "/status", "/status.json", "/metrics", "/readyz", "/livez"):
            status, body, _ = cluster.web[1].get(path)
            assert (status, b"secret" in body, key.encode() in body) == (200, False, False), path


def test_an_event_that_may_quote_data_is_shown_without_its_text() -> None:
    events = EventLog(lambda: 0)
    events.take("the state machine failed at a query", "error", {"index": 7, "reason": "secret"})
    events.take("an event of a later release", "info", {"key": "secret"})
    assert [public_event(e)["text"] for e in events.after(0) if is_public(e)] == ["index=7"]


def test_large_counts_of_a_histogram_keep_every_digit() -> None:
    durations = Durations()
    with patch.object(Durations, "cumulative", lambda _: [("+Inf", 1_234_567)]):
        lines = list(metrics._lines("raftd_fsync_duration_seconds", durations))
    assert 'raftd_fsync_duration_seconds_bucket{le="+Inf"} 1234567' in lines


def test_the_start_time_is_that_of_the_process(cluster: Watched) -> None:
    found = cluster.web[1].metrics()
    serving_since = time.time() - found["raftd_uptime_seconds",]
    assert serving_since - 300 < found["process_start_time_seconds",] < serving_since + 1
    assert found["process_virtual_memory_bytes",] > found["process_resident_memory_bytes",]
