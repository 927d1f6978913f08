"""The programs in the manual and README of each release run unchanged with today's code."""

import contextlib
import http.client
import os
import re
import signal
import subprocess
import sys
import sysconfig

import pytest

from raftctl.ports import free_port
from tests.harness.processes import environment, running_cluster, wait_for
from tests.harness.secured import Secured
from tests.releases import FIRST, FOURTH, RECORDED, RELEASES, ROOT, SECOND, THIRD
from tests.releases.fixtures import example, write_examples

LATER = (THIRD, FOURTH)
"""The releases whose programs are files of man/examples, under the same names."""


def in_later_releases(programs):
    return {(release, name): value for release in LATER for name, value in programs.items()}


ALONE = [(path.parts[-3], path.stem) for path in sorted(RECORDED.glob("*/examples/*.out"))]
WITH_A_SOCKET = {
    (FIRST, "readme_2"): r"\d+",
    (SECOND, "readme_1"): r"running, token \d+",
    **in_later_releases({"raftwire_1": "", "readme_client": r"count 1 with fencing token \d+"}),
}
WITH_ARGUMENTS = in_later_releases(
    {
        "lock_election": (["ann"], ["ann leads"]),
        "lock_fencing": ([], ["True", "True", "False"]),
        "lock_report": ([], ["written"]),
        "transfer": ([], ["True", "accounts/ann 20", "accounts/bob 30"]),
    }
) | {(FOURTH, "lease_registry"): (["7"], [f"workers: {count}" for count in "1110"])}
"""The arguments before the socket, and the lines printed."""
EMBEDDED = {
    (SECOND, "raftd_embed_1"): "10",
    (SECOND, "raftd_embed_2"): r"working in term \d+",
    (SECOND, "readme_2"): "working",
    **in_later_releases(
        {"counter": "10", "leader_job": r"working in term \d+", "readme_node": "3"}
    ),
}
"""A line that one of the three members prints."""
WEB = (SECOND, "raftd_embed_3")
WEB_SERVERS = in_later_releases(
    {
        "flask_app": "gunicorn -w 2 -b 127.0.0.1:{port} flask_app:app",
        "fastapi_app": "uvicorn --port {port} fastapi_app:app",
    }
)
TOURS = {
    THIRD: ["changed: colour to green 10", "working: send the invoice", "paid once: 7 7 balance 7"],
    FOURTH: [
        "changed: colour to green 10.00",
        "working: send the invoice",
        "paid once: 7.50 7.50 balance 7.50",
        "stored: Decimal('2.50') in 2030",
    ],
}
BY_NAME = {
    *("admin_client", "admin_protocol", "example_async", "example_blocking", "mirror"),
    *("account", "objects_tour", "test_account", "register", "etcd3gw_lock", "lock_remote"),
    "bank",  # The state machine of test_data.py.
}
"""Programs that have a test of their own."""


@pytest.fixture(scope="module")
def kv():
    with running_cluster(1, "--state-machine", "kv") as cluster:
        yield cluster


def run(text, *arguments, options=(), cwd=None, **variables):
    command = [sys.executable, *options, "-c", text, *map(str, arguments)]
    done = subprocess.run(
        command, cwd=cwd, env=environment() | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_every_recorded_program_is_run():
    programs = RECORDED.glob("*/examples/*.py.txt")
    found = {(path.parts[-3], path.name.removesuffix(".py.txt")) for path in programs}
    unrun = found - {*ALONE, *WITH_A_SOCKET, *WITH_ARGUMENTS, *EMBEDDED, WEB, *WEB_SERVERS}
    assert {name for _, name in unrun} == BY_NAME


@pytest.mark.parametrize(("release", "name"), ALONE)
def test_a_program_of_the_library_prints_the_same(release, name, tmp_path):
    write_examples(release, tmp_path)
    expected = (RECORDED / release / "examples" / f"{name}.out").read_text()
    assert run(example(release, name), cwd=tmp_path) == expected.splitlines()


@pytest.mark.parametrize("release", RELEASES)
def test_the_blocking_client(release, kv):
    with kv.client() as client:
        client.kv.put("orders", "41")
    lines = run(example(release, "example_blocking"), kv[1].socket)
    assert lines == ["orders: 42", "node 1 answered, node 1 leads", "orders = 42"]


@pytest.mark.parametrize("release", RELEASES)
def test_the_asyncio_client_and_the_client_of_generated_code(release, tmp_path):
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I", ".", f"--python_out={tmp_path}"]
    subprocess.run([*protoc, "raftwire/proto/admin.proto"], cwd=ROOT / "common", check=True)
    only_protobuf = f"{tmp_path}:{sysconfig.get_path('purelib')}"
    with running_cluster(1) as cluster:
        socket = cluster[1].socket
        lines = run(example(release, "example_async"), socket)
        assert lines == ["1000 of 1000 applied", "1000 read back"]
        program = example(release, "admin_protocol" if release in LATER else "admin_client")
        lines = run(program, socket, "a", "b", options=["-S"], PYTHONPATH=only_protobuf)
        assert [line.split()[1] for line in lines[1:]] == ["a", "b"]


@contextlib.contextmanager
def three_members(text, folder, arguments):
    """Run a program three times, on free ports in place of 7001 to 7003.

    Yield a function that returns the lines printed so far, and fails if a member has ended.
    """
    ports = {n: free_port() for n in (1, 2, 3)}
    text = text.replace("ADDRESS % id for id in", f'"127.0.0.1:%d" % {ports}[id] for id in')
    text = re.sub(r":7[01]0(\d)", lambda n: f":{ports[int(n[1])]}", text)
    # In one file, the members' unbuffered lines could run into each other.
    outputs = {n: folder / f"{n}.out" for n in ports}
    started = []

    def printed():
        assert [process.poll() for process in started] == [None] * len(ports)
        return [line for path in outputs.values() for line in path.read_text().splitlines()]

    try:
        for n, path in outputs.items():
            command = [sys.executable, "-u", "-c", text, *map(str, arguments(n))]
            with path.open("wb") as out:
                started.append(subprocess.Popen(command, cwd=folder, env=environment(), stdout=out))
        yield printed
    finally:
        for process in started:
            process.kill()
            process.wait()


@pytest.mark.parametrize(("release", "name"), WITH_A_SOCKET)
def test_the_client_of_the_readme(release, name):
    program = example(release, name)
    with running_cluster(1, "--state-machine", "log" if "propose" in program else "kv") as cluster:
        lines = run(
            re.sub(r"/run/raftd/\d.sock|http://127.0.0.1:2379", str(cluster[1].socket), program)
        )
    assert re.fullmatch(WITH_A_SOCKET[release, name], "\n".join(lines))


@pytest.mark.long
@pytest.mark.parametrize(("release", "name"), EMBEDDED)
def test_a_program_with_an_embedded_node(release, name, short_dir):
    program = example(release, name)
    if name == "readme_2":  # It leaves these two to the reader.
        program += "async def work(): print('working'); await asyncio.sleep(600)\n"
        program += "asyncio.run(main(int(sys.argv[1])))\n"
    expected = re.compile(EMBEDDED[release, name])
    with three_members(program, short_dir, lambda n: [n]) as printed:
        wait_for("its output", lambda: any(map(expected.fullmatch, printed())), 60)


def test_the_web_application_with_an_embedded_node(short_dir):
    ports = {n: free_port() for n in (1, 2, 3)}

    def ask(node_id, method, body=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", ports[node_id])) as web:
            try:
                web.request(method, "/colour", body)
                return web.getresponse().read()
            except OSError:  # It does not listen, or has no leader yet.
                return None

    with three_members(example(*WEB), short_dir, lambda n: [n, ports[n]]):
        wait_for("a write", lambda: ask(1, "PUT", "blue") == b"stored", 60)
        wait_for("a read on another member", lambda: ask(3, "GET") == b"blue", 60)


@pytest.mark.parametrize(("release", "name"), WITH_ARGUMENTS)
def test_a_client_that_is_given_its_socket(release, name, kv):
    arguments, printed = WITH_ARGUMENTS[release, name]
    with kv.client() as client:
        client.kv.delete("accounts/", prefix=True)  # The same program of another release.
    assert run(example(release, name), *arguments, kv[1].socket) == printed


@pytest.mark.parametrize("release", LATER)
def test_the_mirror(release, kv):
    with kv.client() as client:
        client.kv.delete("config/a")
    command = [sys.executable, "-c", example(release, "mirror"), kv[1].socket]
    with subprocess.Popen(command, env=environment(), stdout=subprocess.PIPE) as mirror:
        try:
            assert mirror.stdout.readline() == b"{}\n"
            with kv.client() as client:
                client.kv.put("config/a", "1")
            assert mirror.stdout.readline() == b"{b'config/a': b'1'}\n"
        finally:
            mirror.kill()


@pytest.mark.parametrize("release", LATER)
def test_the_clients_on_other_hosts(release):
    with Secured(1) as cluster:
        cluster.issue("orders", "--read-write")
        cluster.issue("reports", "--read-write")
        cluster.start()
        [line] = run(example(release, "lock_remote"), cluster.url(1), cwd=cluster.folder)
        assert line.startswith("written with fencing token")
        address = f"127.0.0.1:{cluster.ports[1]}"
        # The library requests prefers a CA from the environment to that of the program.
        printed = run(
            example(release, "etcd3gw_lock"),
            address,
            cwd=cluster.tls,
            REQUESTS_CA_BUNDLE="",
            CURL_CA_BUNDLE="",
        )
        assert printed == ["running"]


@pytest.mark.parametrize("release", LATER)
def test_the_tour_of_the_objects(release, short_dir):
    write_examples(release, short_dir)
    program = example(release, "objects_tour").replace(":7001", f":{free_port()}")
    assert run(program, cwd=short_dir)[1:] == TOURS[release]


@pytest.mark.long
@pytest.mark.parametrize("release", LATER)
def test_the_tests_of_an_object(release, short_dir):
    write_examples(release, short_dir)
    assert "3 passed" in run("import pytest; pytest.main()", "-q", cwd=short_dir)[-1]


@pytest.mark.parametrize("release", LATER)
def test_the_state_machine_with_features(release, short_dir):
    program = (
        example(release, "register")
        + f"""
with raftd.BlockingNode(
    1, {{1: "127.0.0.1:{free_port()}"}}, data_dir="data", state_machine=Register()
) as node:
    node.ready()
    node.propose(b"double ab")
    print(node.query(b""))
"""
    )
    assert run(program, cwd=short_dir) == ["b'abab'"]


@pytest.mark.long
@pytest.mark.parametrize(("release", "name"), WEB_SERVERS)
def test_a_web_application_with_a_shared_node(release, name, short_dir):
    port, peers = free_port(), {1: f"127.0.0.1:{free_port()}"}
    program = re.sub("PEERS = .*", f"PEERS = {peers}", example(release, name))
    (short_dir / f"{name}.py").write_text(program)

    def ask(method, body=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as web:
            try:
                web.request(method, "/settings/colour", body, {"Content-Type": "application/json"})
                return web.getresponse().read().strip()
            except OSError:  # It does not listen yet.
                return None

    server = subprocess.Popen(
        [sys.executable, "-m", *WEB_SERVERS[release, name].format(port=port).split()],
        cwd=short_dir,
        env=environment() | {"NODE_ID": "1", "HOME": str(short_dir)},
        start_new_session=True,
    )
    try:
        wait_for("a write", lambda: ask("PUT", '"blue"') == b'"stored"', 60)
        assert ask("GET") == b'"blue"'
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()
