"""Tests of a replicated class, without a node and on a cluster."""

import pytest
from account import Account, NotEnoughMoney


def test_a_failed_payment_changes_nothing():
    """Without a node, calls run in this thread by the same rules."""
    account = Account()
    account.deposit(10)
    with pytest.raises(NotEnoughMoney):
        account.pay("rent", 500)
    assert account.balance == 10
    assert "rent" not in account.payments


def test_a_repeated_payment_is_made_once(raftd_cluster):
    """The second call goes to another member, after the first one's death."""
    cluster = raftd_cluster(Account)
    cluster[1].deposit(10)
    assert cluster[1].pay.options(idempotency_key="order-17")("tea", 3) == 7
    cluster.kill(1)
    assert cluster[2].pay.options(idempotency_key="order-17")("tea", 3) == 7


def test_a_member_that_was_cut_off_catches_up(raftd_cluster):
    """The other two are a majority."""
    cluster = raftd_cluster(Account)
    cluster.partition(3)
    cluster[1].deposit(10)
    assert cluster[3].balance == 0
    cluster.heal()
    cluster.sync()
    assert cluster[3].balance == 10
