"""The programs in the manual and README of each release run unchanged with today's code."""

import contextlib
import http.client
import io
import re
import subprocess
import sys
import sysconfig

import pytest

from raftctl.ports import free_port
from tests.harness.processes import environment, running_cluster, wait_for
from tests.releases import RECORDED, RELEASES, ROOT
from tests.releases.fixtures import example

ALONE = [(path.parts[-3], path.stem) for path in sorted(RECORDED.glob("*/examples/*.out"))]
WITH_A_SOCKET = {("8f384db", "readme_2"): r"\d+", ("5dae991", "readme_1"): r"running, token \d+"}
EMBEDDED = {
    ("5dae991", "raftd_embed_1"): "\n10\n",
    ("5dae991", "raftd_embed_2"): "working in term",
    ("5dae991", "readme_2"): "working",
}
"""What each prints."""
WEB = ("5dae991", "raftd_embed_3")
OF_EVERY_RELEASE = {"admin_client", "bank", "example_async", "example_blocking"}
"""``bank`` is the state machine of test_data.py."""


@pytest.fixture(scope="module")
def kv():
    with running_cluster(1, "--state-machine", "kv") as cluster:
        yield cluster


def run(text, *arguments, options=(), **variables):
    command = [sys.executable, *options, "-c", text, *map(str, arguments)]
    done = subprocess.run(
        command, env=environment() | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_every_recorded_program_is_run():
    programs = RECORDED.glob("*/examples/*.py.txt")
    found = {(path.parts[-3], path.name.removesuffix(".py.txt")) for path in programs}
    unrun = found - {*ALONE, *WITH_A_SOCKET, *EMBEDDED, WEB}
    assert {name for _, name in unrun} == OF_EVERY_RELEASE


@pytest.mark.parametrize(("release", "name"), ALONE)
def test_a_program_of_the_library_prints_the_same(release, name):
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        exec(example(release, name), {"__name__": "__main__"})
    assert printed.getvalue() == (RECORDED / release / "examples" / f"{name}.out").read_text()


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
        program = example(release, "admin_client")
        lines = run(program, socket, "a", "b", options=["-S"], PYTHONPATH=only_protobuf)
        assert [line.split()[1] for line in lines[1:]] == ["a", "b"]


@contextlib.contextmanager
def three_members(text, folder, arguments):
    """Run a program three times, on free ports in place of 7001 to 7003."""
    ports = {n: free_port() for n in (1, 2, 3)}
    text = text.replace("ADDRESS % id for id in", f'"127.0.0.1:%d" % {ports}[id] for id in')
    text = re.sub(r":700(\d)", lambda n: f":{ports[int(n[1])]}", text)
    with (folder / "out").open("ab") as out:
        started = [
            subprocess.Popen(
                [sys.executable, "-u", "-c", text, *map(str, arguments(n))],
                cwd=folder,
                env=environment(),
                stdout=out,
            )
            for n in ports
        ]
    try:
        yield (folder / "out").read_text
    finally:
        for process in started:
            process.kill()
            process.wait()


@pytest.mark.parametrize(("release", "name"), WITH_A_SOCKET)
def test_the_client_of_the_readme(release, name):
    program = example(release, name)
    with running_cluster(1, "--state-machine", "log" if "propose" in program else "kv") as cluster:
        lines = run(re.sub(r"/run/raftd/\d.sock", str(cluster[1].socket), program))
    assert re.fullmatch(WITH_A_SOCKET[release, name], "\n".join(lines))


@pytest.mark.long
@pytest.mark.parametrize(("release", "name"), EMBEDDED)
def test_a_program_with_an_embedded_node(release, name, short_dir):
    program = example(release, name)
    if name == "readme_2":  # It leaves these two to the reader.
        program += "async def work(): print('working'); await asyncio.sleep(600)\n"
        program += "asyncio.run(main(int(sys.argv[1])))\n"
    with three_members(program, short_dir, lambda n: [n]) as printed:
        wait_for("its output", lambda: EMBEDDED[release, name] in printed(), 60)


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
