"""A peer that dials two addresses at once keeps either connection, and closes the other."""

from unittest.mock import Mock

import pytest

from raftd.membership.peers import Peers
from raftwire.proto.peer_pb2 import Hello


@pytest.fixture
def peers():
    peers = object.__new__(Peers)
    for name in [
        "connections",
        "requests",
        "_draining",
        "_incarnations",
        "_replaced",
        "_duplicates",
    ]:
        setattr(peers, name, {})
    peers.loop, peers.versions, peers._request_server = Mock(), Mock(), Mock()
    peers.update_links, peers.node = Mock(), Mock()
    return peers


def connect(peers, incarnation=1):
    connection = Mock()
    peers._adopt_connection(Hello(node_id=2, incarnation=incarnation), connection)
    return connection


def pass_time(peers):
    for _, action, *arguments in (call.args for call in peers.loop.call_later.call_args_list):
        action(*arguments)


def test_the_earlier_connection_stays_if_the_peer_closes_the_later(peers):
    kept, closed = connect(peers), connect(peers)
    peers.lost(2, closed)
    pass_time(peers)
    assert peers.connections == {2: kept}
    assert 2 in peers.requests
    kept.hang_up.assert_not_called()


def test_a_replaced_connection_is_closed_in_the_end(peers):
    replaced, kept = connect(peers), connect(peers)
    pass_time(peers)
    replaced.hang_up.assert_called_once()
    peers.lost(2, kept)
    assert not peers.connections


def test_a_connection_of_an_earlier_process_is_never_used_again(peers):
    oldest, _, restarted = connect(peers), connect(peers), connect(peers, incarnation=2)
    peers.lost(2, restarted)
    assert not peers.connections
    oldest.hang_up.assert_called_once()
