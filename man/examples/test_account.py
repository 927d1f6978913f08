"""Tests of a replicated class, without a node and on a cluster."""

from asyncio import run
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from account import Account, NotEnoughMoney, Payment

from raftd.testing import Cluster

Start = Callable[..., Cluster[Account]]
TEA = Payment("tea", Decimal(3), datetime.now(UTC))


def test_a_failed_payment_changes_nothing() -> None:
    """Without a node, calls run in this thread by the same rules."""
    account = Account()
    run(account.deposit.aio(Decimal(1)))
    with pytest.raises(NotEnoughMoney):
        run(account.pay.aio(TEA))
    assert account.balance == 1
    assert "tea" not in account.payments


def test_a_repeated_payment_is_made_once(raftd_cluster: Start) -> None:
    """The second call goes to another member, after the first one's death."""
    cluster = raftd_cluster(objects={"account": Account})
    first, second = cluster.object(1, "account"), cluster.object(2, "account")
    run(first.deposit.aio(Decimal(10)))
    assert run(first.pay.options(idempotency_key="order-17").aio(TEA)) == 7
    cluster.kill(1)
    assert run(second.pay.options(idempotency_key="order-17").aio(TEA)) == 7


def test_a_member_that_was_cut_off_catches_up(raftd_cluster: Start) -> None:
    """The other two are a majority."""
    cluster = raftd_cluster(objects={"account": Account})
    first, third = cluster.object(1, "account"), cluster.object(3, "account")
    cluster.partition(3)
    run(first.deposit.aio(Decimal(10)))
    assert third.balance == 0
    cluster.heal()
    cluster.sync()
    assert third.balance == 10
