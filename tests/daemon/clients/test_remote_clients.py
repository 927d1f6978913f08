"""The clients by URL: discovery, failover, certificates, and errors that name their cause."""

import asyncio
import errno
import shutil
import signal
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from raftctl.ports import free_port
from raftwire import AdminError, AsyncClient, Client, Code, LocalError, Outcome
from raftwire._transport import _channel, _socket
from raftwire.admin import new_key
from tests.harness.certificates import Authority
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, running_cluster, wait_for
from tests.harness.remote import LoadBalancer, TlsCluster, client_files
from tests.unit.raftwire.fake_port import FakeCertificates, FakePort

FAST = ("--state-machine", "kv", "--election-timeout", "500ms")


class Awaiting:
    """An `AsyncClient` behind blocking calls, on a loop that keeps running between them."""

    def __init__(self, *endpoints, **options):
        self.client = AsyncClient(*endpoints, **options)
        self.loop = asyncio.new_event_loop()
        self.threads = ThreadPoolExecutor(1)
        self.threads.submit(self.loop.run_forever)

    def __call__(self, make):
        async def run():
            return await make(self.client)

        return asyncio.run_coroutine_threadsafe(run(), self.loop).result(2 * DEADLINE)

    def next(self, items):
        return self(lambda _: anext(items))

    def close(self):
        self(AsyncClient.aclose)
        self(lambda _: self.loop.shutdown_asyncgens())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.threads.shutdown()
        self.loop.close()


class Blocking:
    def __init__(self, *endpoints, **options):
        self.client = Client(*endpoints, **options)
        self.close, self.next = self.client.close, next

    def __call__(self, make):
        return make(self.client)


@pytest.fixture(params=[Blocking, Awaiting])
def connect(request):
    made = []

    def make(*endpoints, **options):
        made.append(request.param(*endpoints, **{"timeout": DEADLINE} | options))
        return made[-1]

    yield make
    for each in made:
        each.close()


@pytest.fixture(scope="module")
def cluster():
    with TlsCluster(3, *FAST) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def plain():
    """Return the URL of another cluster, without TLS."""
    address = f"127.0.0.1:{free_port()}"
    with running_cluster(1, "--client-listen", address, "--insecure-clients"):
        yield f"http://{address}"


@contextmanager
def out_of_order(cluster, node_id, how):
    node = cluster[node_id]
    node.signal(signal.SIGSTOP) if how == "hung" else node.kill()
    try:
        yield
    finally:
        node.signal(signal.SIGCONT) if how == "hung" else node.start()
        cluster.settle()


def put(ask, key="k", value="v"):
    return ask(lambda client: client.kv.put(key, value, idempotency_key=new_key()))


def prefers_the_leader(ask, cluster):
    def at_leader():
        put(ask)
        return ask.client.last.node == cluster.leader()

    wait_for("the client to find the leader", at_leader)


# ---- finding members -----------------------------------------------------------------------------


@pytest.mark.sample(1)
def test_writes_go_to_the_leader_and_status_to_the_given_node(cluster, connect):
    follower = cluster.follower()
    ask = connect(cluster.url(follower), **cluster.files)
    prefers_the_leader(ask, cluster)
    assert ask(lambda client: client.status()).id == follower
    pinned = connect(cluster.url(follower), discover=False, **cluster.files)
    for _ in range(3):
        put(pinned)
        assert pinned.client.last.node == follower


@pytest.mark.sample(2)
@pytest.mark.parametrize("how", ["dead", "hung"])
def test_calls_locks_and_watches_continue_on_learned_members(cluster, connect, how):
    leader = cluster.leader()
    ask = connect(cluster.url(leader), **cluster.files)
    start = put(ask, "watched", "before").revision
    changes = ask.client.kv.watch("watched", start_revision=start)
    assert ask.next(changes).kv.value == b"before"
    lock = ask.client.lock("moving", ttl=3600)
    ask(lambda _: lock.acquire())
    with out_of_order(cluster, leader, how):
        put(ask, "watched", "after")
        assert ask.next(changes).kv.value == b"after"
        assert lock.locked()
        ask(lambda client: client.kv.delete(lock.fence.key))
        wait_for("the holder to be told", lambda: not lock.locked())


@pytest.mark.sample(1)
def test_an_idle_connection_that_died_leaves_no_unknown_outcome(cluster, connect):
    follower = cluster.follower()
    ask = connect(cluster.url(follower), discover=False, **cluster.files)
    put(ask)
    with out_of_order(cluster, follower, "dead"):
        pass
    assert ask(lambda client: client.kv.put("k", "no key")).succeeded


@pytest.mark.sample(1)
@pytest.mark.parametrize("how", ["dead", pytest.param("hung", marks=pytest.mark.long)])
def test_behind_a_load_balancer_with_unreachable_advertisements(connect, how):
    with (
        socket.create_server(("127.0.0.1", 0)) as nowhere,
        TlsCluster(
            3, *FAST, "--client-advertise", f"https://127.0.0.1:{nowhere.getsockname()[1]}"
        ) as cluster,
        LoadBalancer(cluster.ports.values()) as balancer,
    ):
        cluster.start()
        ask = connect(f"https://127.0.0.1:{balancer.port}", **cluster.files)
        for _ in range(3):
            put(ask)
        with out_of_order(cluster, ask.client.last.node, how):
            for value in "123":
                put(ask, "k", value)
                assert ask(lambda client: client.kv.get("k")).value == value.encode()


@pytest.mark.long
def test_a_removed_member_is_left(connect):
    with TlsCluster(3, *FAST) as cluster:
        cluster.start()
        leaving = cluster.follower()
        ask = connect(cluster.url(leaving), **cluster.files)
        changes = ask.client.kv.watch("k", start_revision=put(ask).revision)
        ask.next(changes)
        pinned = connect(cluster.url(leaving), discover=False, timeout=2, **cluster.files)
        stranded = pinned.client.kv.watch("k", start_revision=changes.revision)
        pinned.next(stranded)
        with cluster.client(cluster.leader(), timeout=DEADLINE) as operator:
            operator.member_remove(leaving)
        put(ask, "k", "later")
        assert ask.next(changes).kv.value == b"later"
        assert len(ask(lambda client: client.member_list()).members) == 2
        with pytest.raises(AdminError, match="NOT_MEMBER"):
            pinned.next(stranded)


@pytest.mark.sample(1)
def test_an_endpoint_of_another_cluster_is_refused(plain, connect):
    address = f"127.0.0.1:{free_port()}"
    with running_cluster(1, "--client-listen", address, "--insecure-clients") as own:
        ask = connect(f"http://{address}", plain, timeout=5)
        put(ask, "ours")
        cluster_id = ask.client.last.cluster_id
        own[1].kill()
    ask.client.waits_for_restarts = False
    for client in (ask, connect(plain, cluster_id=cluster_id)):
        with pytest.raises(AdminError, match="belongs to cluster") as caught:
            client(lambda client: client.kv.put("ours", "v"))
        assert (caught.value.code, caught.value.outcome) == (
            Code.CLUSTER_MISMATCH,
            Outcome.NOT_APPLIED,
        )
    assert connect(plain)(lambda client: client.kv.get("ours")) is None


# ---- certificates --------------------------------------------------------------------------------


def test_a_context_takes_the_place_of_files(cluster, connect):
    context = ssl.create_default_context(cafile=cluster.files["cacert"])
    context.load_cert_chain(cluster.files["cert"], cluster.files["key"])
    assert put(connect(cluster.url(1), ssl_context=context)).succeeded


def test_renewed_files_are_picked_up(cluster, connect, tmp_path, monkeypatch):
    monkeypatch.setattr(_channel, "REFRESH_S", 0.05)
    raftctl("tls", "issue-client", "reader", "--dir", cluster.tls, "--out", tmp_path)
    files = client_files(tmp_path, "reader") | {"cacert": cluster.files["cacert"]}
    ask = connect(cluster.url(1), **files)

    def access():
        return ask(lambda client: client.hello()).access

    assert access() == "ro"
    shutil.copy(cluster.files["cert"], files["cert"])
    assert access() == "ro"  # Half renewed: the key does not match yet.
    shutil.copy(cluster.files["key"], files["key"])
    wait_for("the new certificate", lambda: access() != "ro")


def test_a_client_with_a_prefix_has_locks_fences_and_watches(cluster, tmp_path):
    options = ("--read-write", "--prefix", "app/", "--dir", cluster.tls, "--out", tmp_path)
    raftctl("tls", "issue-client", "tenant", *options)
    files = client_files(tmp_path, "tenant") | {"cacert": cluster.files["cacert"]}
    with Client(cluster.url(cluster.follower()), timeout=DEADLINE, **files) as client:
        lock = client.lock("app/job", ttl=3600)
        assert lock.acquire()
        assert not client.lock("app/job").acquire(timeout=0.1)
        client.kv.put("app/data/1", "v", fence=lock)
        assert client.kv.delete_range("app/data/", fence=lock).deleted == 1
        assert client.last.node == cluster.leader()
        client.kv.delete(lock.fence.key)
        assert lock.lost.wait(DEADLINE)
        with pytest.raises(AdminError, match="PERMISSION"):
            client.lock("other/job").acquire()


def refusal(ask):
    with pytest.raises(AdminError) as caught:
        ask(lambda client: client.kv.put("k", "v"))
    assert caught.value.outcome is Outcome.NOT_APPLIED
    assert caught.value.exit_code == 3
    return caught.value.message


def test_each_failure_to_connect_names_its_cause(cluster, plain, connect, tmp_path):
    url, files, stranger = cluster.url(1), cluster.files, Authority(tmp_path)
    stranger.issue("raftd://test/client/app/rw", file="stranger")
    strangers = {"cert": tmp_path / "stranger.crt", "key": tmp_path / "stranger.key"}
    once = files | {"retries": False}  # These look like a node that restarts.
    causes = {
        "not signed by the CA in": connect(url, **files | {"cacert": stranger.file}),
        "not valid for the host name localhost": connect(
            url.replace("127.0.0.1", "localhost"), **files
        ),
        "requires a client certificate": connect(url, cacert=files["cacert"]),
        "does not trust the CA of the client certificate": connect(url, **files | strangers),
        "nothing listens on this port": connect(f"https://127.0.0.1:{free_port()}", **once),
        "does not speak TLS": connect(plain.replace("http", "https"), **files),
        "not the client port": connect(f"https://{cluster[1].address}", **once),
    }
    assert {cause: cause in (said := refusal(ask)) or said for cause, ask in causes.items()} == (
        dict.fromkeys(causes, True)
    )
    said = refusal(connect(url.replace("https", "http"), timeout=1))
    assert "speaks TLS" in said or "needs https://" in said


def test_the_cause_is_named_although_asyncio_leaves_it_out():
    error = OSError(errno.EHOSTUNREACH, "Connect call failed ('127.0.0.1', 1)")
    assert "No route to host" in _socket.cannot_connect("http://127.0.0.1:1", error).message


def test_a_port_without_tls_is_not_waited_for(cluster, plain, connect):
    ask = connect(plain.replace("http", "https"), timeout=DEADLINE, **cluster.files)
    with pytest.raises(AdminError, match="does not speak TLS") as caught:
        ask(lambda client: client.kv.get("k"))
    assert not caught.value.retryable


@pytest.mark.parametrize(
    ("options", "cause"),
    [({"days": -1}, "has expired"), ({"protocols": ["http/1.1"]}, "older than 0.2.0")],
)
def test_an_expired_certificate_and_an_older_daemon(connect, tmp_path, options, cause):
    certificates = FakeCertificates(tmp_path, **options)
    with FakePort(lambda *_: False, certificates) as port:
        assert cause in refusal(connect(port.socket, cacert=certificates.ca))
        assert port.requests == []


def test_arguments_that_cannot_work_are_refused_at_once(cluster, tmp_path):
    url, files = cluster.url(1), cluster.files
    for cause, endpoint, options in (
        ("has no port", "https://a", {}),
        ("has no path", "https://a:1/v3", {}),
        ("several endpoints", "https://a:1,https://b:1", {}),
        ("an endpoint is https", "tcp://a:1", {}),
        ("1 to 65535", "https://a:99999", {}),
        ("would not use the certificates", "http://a:1", files),
        ("cannot be read", url, files | {"key": tmp_path / "absent"}),
        ("is not the key of", url, files | {"key": cluster.tls / "node-1.key"}),
        ("give the key too", url, files | {"key": None}),
        ("holds no CA certificate", url, files | {"cacert": files["key"]}),
        ("not both", url, files | {"ssl_context": ssl.create_default_context()}),
    ):
        with pytest.raises(LocalError, match=cause):
            Client(endpoint, **options)
