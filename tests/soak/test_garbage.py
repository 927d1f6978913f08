"""A closed connection is freed at once.

The garbage collector counts objects, not the 256 KiB of a TLS buffer, and may not look at those of
a long-lived connection for hours. So here the nodes run without it.
"""

import contextlib
import os
import signal

import pytest

from raftwire import AdminError, Client, Code
from tests.harness.processes import DEADLINE, Threads, wait_for
from tests.harness.remote import TlsCluster
from tests.soak.load import SHARES, Worker

_CALM = "--election-timeout", "2s", "--heartbeat", "200ms"
_BROKEN_HANDSHAKES = 2
"""Between members, by chance; their exceptions do form cycles."""

_CENSUS = """
import gc, os, pathlib, signal

def report(*_):
    counted = "SSLProtocol", "WatchStream", "LeaseRequest"
    names = [type(each).__name__ for each in gc.get_objects()]
    draft = pathlib.Path(os.environ["CENSUS"] + ".new")
    draft.write_text(" ".join(name for name in names if name in counted))
    draft.replace(os.environ["CENSUS"])

gc.disable()
gc.freeze = lambda: None  # It would hide the first connections.
signal.signal(signal.SIGRTMIN, report)
"""


@pytest.fixture
def cluster():
    """With uvloop, because each failed handshake leaves a cycle inside asyncio's own loop."""
    pytest.importorskip("uvloop")
    with TlsCluster(3, "--state-machine", "kv", "--loop", "uvloop", *_CALM) as cluster:
        cluster[1].customize(_CENSUS)
        cluster[1].variables["CENSUS"] = str(cluster[1].folder / "census")
        cluster.start()
        yield cluster


def count(node):
    """Return the number of connections, streams and renewals in a node's memory."""
    census = node.folder / "census"
    census.unlink(missing_ok=True)
    os.kill(node.pid, signal.SIGRTMIN)
    wait_for("the census", census.exists)
    return len(census.read_text().split())


@contextlib.contextmanager
def leaving_nothing(node):
    wait_for("a link to and from each member", lambda: count(node) >= 4)
    most = count(node) + _BROKEN_HANDSHAKES
    yield
    wait_for("the connections to be freed", lambda: count(node) <= most)


class Changes(Threads):
    """Gives the watches something to see."""

    def __init__(self, node):
        super().__init__([lambda: self._run(node)])

    def _run(self, node):
        with node.client(DEADLINE) as client:
            while not self._stop.wait(0.02):
                client.kv.put("small/000", "changed")


@pytest.mark.long
def test_clients_of_all_kinds_leave_nothing(cluster):
    with leaving_nothing(cluster[1]), Changes(cluster[2]):
        for _ in range(12):  # A worker chooses among the protocols at random.
            with contextlib.closing(Worker(cluster, 1, 1000)) as worker:
                for kind in SHARES:
                    getattr(worker, kind)()
            with (
                Client(cluster.url(1), timeout=DEADLINE, discover=False, **cluster.files) as client,
                pytest.raises(AdminError) as raised,
            ):
                client.wait("applied", index=2**40, timeout=0.05)
            assert raised.value.code == Code.TIMEOUT


def test_a_member_that_restarts_leaves_nothing(cluster):
    with leaving_nothing(cluster[1]):
        for _ in range(_BROKEN_HANDSHAKES + 1):
            cluster[3].terminate()
            cluster.start(3)
            cluster.catch_up()
