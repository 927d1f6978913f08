"""A peer that dials two addresses at once keeps either connection, and closes the other."""

from unittest.mock import Mock

import pytest

from raftd.membership.contacts import Contacts


@pytest.fixture
def timers():
    return []


@pytest.fixture
def contacts(timers):
    return Contacts(lambda _, *call: timers.append(call), Mock())


def connect(contacts, incarnation=1):
    connection = Mock()
    contacts.greeted(2, 0.0)
    contacts.adopt(2, incarnation, connection)
    return connection


def pass_time(timers):
    for action, *arguments in timers:
        action(*arguments)


def test_the_earlier_connection_stays_if_the_peer_closes_the_later(contacts, timers):
    kept, closed = connect(contacts), connect(contacts)
    assert not contacts.closed(2, closed)
    pass_time(timers)
    assert contacts.connection(2) is kept
    kept.hang_up.assert_not_called()


def test_a_replaced_connection_is_closed_in_the_end(contacts, timers):
    replaced, kept = connect(contacts), connect(contacts)
    pass_time(timers)
    replaced.hang_up.assert_called_once()
    assert contacts.closed(2, kept)
    assert not contacts.connected()


def test_a_connection_of_an_earlier_process_is_never_used_again(contacts):
    oldest, _, restarted = connect(contacts), connect(contacts), connect(contacts, incarnation=2)
    assert contacts.closed(2, restarted)
    oldest.hang_up.assert_called_once()
