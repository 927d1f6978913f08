import pytest

from raftwire import Client
from tests.harness.processes import DEADLINE, running_cluster


@pytest.fixture(scope="module")
def single():
    """The socket of a cluster of one node."""
    with running_cluster(1) as cluster:
        yield str(cluster[1].socket)


@pytest.fixture
def client(single):
    with Client(single, timeout=DEADLINE) as client:
        yield client
