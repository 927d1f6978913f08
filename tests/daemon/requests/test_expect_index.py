"""A proposal with ``expect_index`` gets that index or is refused, whatever else is proposed."""

import pytest

from raftwire import AdminError
from raftwire.errors import Code
from tests.harness.processes import DEADLINE, Cluster, Writers, wait_for


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3) as cluster:
        cluster.start()
        yield cluster


@pytest.mark.long
def test_it_holds_while_followers_forward_other_proposals(cluster):
    outcomes = {"applied": 0, "refused": 0}
    with cluster.client(cluster.leader(), timeout=DEADLINE) as client, Writers(cluster, 1):

        def attempt():
            for ahead in (1, 2, 3) * 30:
                expected = client.status().last_index + ahead
                try:
                    assert client.propose(b"x", expect_index=expected).index == expected
                    outcomes["applied"] += 1
                except AdminError as error:
                    if error.code != Code.PRECONDITION:
                        raise
                    outcomes["refused"] += 1
            return all(outcomes.values())

        wait_for("both outcomes", attempt)


def test_a_repeated_proposal_gets_its_first_result(cluster):
    expected = cluster.catch_up() + 1
    with cluster.client(cluster.follower(), timeout=DEADLINE) as client:
        first = client.propose(b"x", key="once", expect_index=expected)
        again = client.propose(b"x", key="once", expect_index=expected)
    assert (first.index, again.index, again.deduplicated) == (expected, expected, True)
