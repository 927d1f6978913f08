"""A peer that dials several addresses at once keeps any one connection, and closes the others."""

from itertools import permutations
from unittest.mock import Mock

import pytest

from raftd.membership.contacts import Contacts
from raftwire.limits import CONNECTIONS_OF_PEER_MAX


@pytest.fixture
def timers():
    return []


@pytest.fixture
def contacts(timers):
    return Contacts(lambda _, *call: timers.append(call), Mock())


def connect(contacts, incarnation=1, is_used=True):
    connection = Mock(is_used=is_used)
    contacts.greeted(2, 0.0)
    contacts.adopt(2, incarnation, connection)
    return connection


def pass_time(timers):
    due, timers[:] = [*timers], []
    for action, *arguments in due:
        action(*arguments)


@pytest.mark.parametrize("order", [k for n in (2, 3, 4) for k in permutations(range(n))], ids=str)
@pytest.mark.parametrize("abandoned", [0, 10])
def test_a_connection_stays_if_the_peer_closes_the_others(contacts, timers, order, abandoned):
    for _ in range(abandoned):
        connect(contacts)
    connections = [connect(contacts) for _ in order]
    kept, *others = (connections[k] for k in order)
    for closed in others:
        assert not contacts.closed(2, closed)
    pass_time(timers)
    assert contacts.connection(2) is kept
    kept.hang_up.assert_not_called()


def test_a_replaced_connection_is_closed_in_the_end(contacts, timers):
    *replaced, kept = (connect(contacts) for _ in range(3))
    pass_time(timers)
    assert [one.hang_up.call_count for one in replaced] == [1, 1]
    assert contacts.closed(2, kept)
    assert not contacts.connected()


def test_abandoned_connections_do_not_use_up_the_limit_of_their_peer(contacts):
    connections = [connect(contacts) for _ in range(CONNECTIONS_OF_PEER_MAX)]
    assert sum(not one.hang_up.called for one in connections) <= CONNECTIONS_OF_PEER_MAX // 2


@pytest.mark.parametrize("late", [1, CONNECTIONS_OF_PEER_MAX])
@pytest.mark.parametrize("moves", [False, True])
def test_a_link_stays_until_a_later_connection_is_used(contacts, timers, late, moves):
    link = connect(contacts)
    others = [connect(contacts, is_used=False) for _ in range(late)]
    assert sum(not one.hang_up.called for one in others) <= CONNECTIONS_OF_PEER_MAX // 2
    pass_time(timers)
    link.hang_up.assert_not_called()
    assert contacts.connection(2) is link
    if moves:
        others[-1].is_used = True
    else:
        assert not contacts.closed(2, others[-1])
    pass_time(timers)
    assert link.hang_up.called == moves
    assert contacts.connection(2) is (others[-1] if moves else link)
    assert not timers


def test_a_connection_of_an_earlier_process_is_never_used_again(contacts):
    earlier = [connect(contacts) for _ in range(3)]
    assert contacts.closed(2, connect(contacts, incarnation=2))
    assert [one.hang_up.call_count for one in earlier] == [1, 1, 1]
