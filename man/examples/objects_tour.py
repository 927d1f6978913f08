"""A node with three objects: python objects_tour.py. Run it twice: the state is kept."""

import asyncio
from datetime import UTC, datetime
from decimal import Decimal

from account import Account, NotEnoughMoney, Payment

import raftd

NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)


async def main() -> None:
    """Use each object once."""
    account = Account()
    settings = raftd.ReplicatedDict[str]()
    jobs = raftd.ReplicatedQueue[str]()

    async with raftd.Node(
        1,
        {1: "127.0.0.1:7001"},
        data_dir="data",
        admin_socket="node.sock",
        objects={"account": account, "settings": settings, "jobs": jobs},
    ) as node:
        await node.ready()

        await account.deposit.aio(Decimal("10.00"))
        try:
            await account.pay.aio(Payment("rent", Decimal(500), NOON))
        except NotEnoughMoney as error:
            print("refused:", error)

        changes = raftd.Watch(settings)
        await settings.set.aio("colour", f"green {account.balance}")
        print("changed:", (await anext(changes)).key, "to", settings["colour"])

        await jobs.put.aio("send the invoice")
        delivery = await jobs.take.aio(ack_timeout=60)
        print("working:", delivery.item)
        await jobs.ack.aio(delivery.receipt)

        # This part also works in any other process of the host.
        async with raftd.ObjectClient("node.sock") as client:
            remote = client.connect(Account(), "account")
            pay = remote.pay.options(idempotency_key="order-17")
            tea = Payment("tea", Decimal("2.50"), NOON)
            print("paid once:", await pay.aio(tea), await pay.aio(tea), "balance", account.balance)

        stored = account.payments["tea"]
        print("stored:", repr(stored.amount), "in", stored.at.year)


asyncio.run(main())
