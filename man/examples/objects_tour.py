"""A node with three objects: python objects_tour.py. Run it twice: the state is kept."""

from account import Account, NotEnoughMoney

import raftd

account = Account()
settings = raftd.ReplicatedDict[str]()
jobs = raftd.ReplicatedQueue[str]()

with raftd.BlockingNode(
    1,
    {1: "127.0.0.1:7001"},
    data_dir="data",
    admin_socket="node.sock",
    objects={"account": account, "settings": settings, "jobs": jobs},
) as node:
    node.ready()

    account.deposit(10)
    try:
        account.pay("rent", 500)
    except NotEnoughMoney as error:
        print("refused:", error)

    changes = raftd.Watch(settings)
    settings["colour"] = f"green {account.balance}"
    print("changed:", next(changes).key, "to", settings["colour"])

    jobs.put("send the invoice")
    delivery = jobs.take(ack_timeout=60)
    print("working:", delivery.item)
    jobs.ack(delivery.receipt)

    # This part also works in any other process of the host.
    with raftd.ObjectClient("node.sock") as client:
        remote = client.connect(Account(), "account")
        pay = remote.pay.options(idempotency_key="order-17")
        print("paid once:", pay("tea", 3), pay("tea", 3), "balance", remote.balance)
