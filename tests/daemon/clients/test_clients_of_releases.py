"""Today's clients with the real daemons and clients of earlier releases, and with etcdctl."""

import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftctl.ports import free_port
from raftwire import AdminError, Client, kv
from tests.harness.needs import needs
from tests.harness.processes import DEADLINE, running_cluster, wait_for
from tests.releases import FIRST, SECOND
from tests.releases.build import build, clean_environment


@contextmanager
def daemon_of(commit, folder, *options):
    arguments = ["--id", "1", "--peers", f"1=127.0.0.1:{free_port()}", "--state-machine", "kv"]
    arguments += ["--data-dir", folder / "data", "--admin-socket", folder / "s", *options]
    with subprocess.Popen(
        [build(commit).program("raftd"), *arguments], env=clean_environment()
    ) as process:
        try:
            with Client(folder / "s", timeout=DEADLINE) as client:
                client.kv.put("ready", "", idempotency_key="ready")
                yield client
        finally:
            process.kill()


def excludes(client, name, command):
    """Check that a program's lock and ours wait for each other."""
    # It holds the lock until the file is removed; etcdctl gives its command no input.
    flag = Path(client.sockets[0]).with_name("hold")
    flag.touch()
    script = f"echo holding; while test -e {flag}; do sleep 0.05; done"
    with client.lock(name) as ours:
        other = subprocess.Popen(
            [*command, "sh", "-c", script],
            env=clean_environment(),
            stdout=subprocess.PIPE,
        )
        wait_for("its claim", lambda: client.kv.count(f"{name}/") == 2)
        assert client.holder(name).create_revision == ours.token
        first = ours.token
    with other:
        assert other.stdout.readline() == b"holding\n"
        assert not client.lock(name).acquire(timeout=0.2)
        flag.unlink()
    with client.lock(name) as again:
        assert again.token > first


@pytest.mark.long
def test_the_first_release_loses_no_keys_to_a_new_client(short_dir):
    with daemon_of(FIRST, short_dir) as client:
        client.kv.put((1).to_bytes(8, "big"), "kept")
        for misread in (
            lambda: client.kv.txn(success=[kv.put("t", "1")]),
            lambda: client.kv.cas("x", "1", expect_absent=True),
            lambda: client.kv.delete_range("r"),
            client.lock("job").acquire,
        ):
            with pytest.raises(AdminError, match=r"raftd 0\.1a"):
                misread()
        assert client.kv.count() == 2


@pytest.mark.long
def test_a_new_client_works_with_the_second_release(short_dir):
    port = free_port()
    options = ("--client-listen", f"127.0.0.1:{port}", "--insecure-clients")
    with daemon_of(SECOND, short_dir, *options) as client:
        assert client.kv.cas("x", "1", expect_absent=True).current.value == b"1"
        for start in range(0, 10_500, 500):
            client.kv.txn(success=[kv.put(f"job/k{n}", "") for n in range(start, start + 500)])
        with client.elect("job", "me") as lock:
            assert client.holder("job").value == b"me"
            assert client.kv.delete_range("job/k", fence=lock).deleted == 10_500
        excludes(
            client,
            "job",
            [build(SECOND).program("raftctl"), "-s", short_dir / "s", "lock", "job", "--"],
        )
        with pytest.raises(AdminError, match="cannot read at an earlier revision"):
            client.kv.get("x", rev=2)
        with pytest.raises(AdminError, match=r"older than 0\.2\.0"):
            Client(f"http://127.0.0.1:{port}").status()


@pytest.mark.long
def test_locks_of_the_second_release_exclude_new_ones():
    with running_cluster(1, "--state-machine", "kv") as one, one.client() as client:
        old = [build(SECOND).program("raftctl"), "-s", one[1].socket, "lock", "job", "--"]
        excludes(client, "job", old)


@needs("etcdctl")
def test_locks_of_etcdctl_exclude_ours():
    address = f"127.0.0.1:{free_port()}"
    with running_cluster(1, "--client-listen", address, "--insecure-clients") as one:
        etcdctl = ["env", "ETCDCTL_API=3", "etcdctl", "--endpoints", address]
        excludes(one.client(), "job", [*etcdctl, "lock", "job", "--"])
