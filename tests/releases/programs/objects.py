"""Hosts a replicated object, and prints its attributes before and after some calls.

python objects.py CLASS DATA_DIR ADDRESS ROUND [BACKUP]
"""

import json
import subprocess
import sys
from pathlib import Path

import raftd


class Account(raftd.Replicated):
    def __init__(self):
        self.balance = 0
        self.bookings = []
        self.by_purpose = {}

    @raftd.replicated
    def book(self, amount, purpose="cash"):
        if self.balance + amount < 0:
            raise ValueError("not enough money")
        self.balance += amount
        self.bookings.append([amount, purpose])
        self.by_purpose[purpose] = self.by_purpose.get(purpose, 0) + amount
        return self.balance


def use_account(account, number):
    account.book(100 * number)
    account.book(-30, purpose="tea")
    try:
        account.book(-(10**6))
    except ValueError:
        return
    raise AssertionError("the account was overdrawn")


def use_counter(counter, number):
    counter.add()
    counter.add(40 * number)


def use_dict(shared, number):
    shared.set(f"round {number}", {"nested": [1, 2.5, None, "é"]})
    shared.set("last", number)
    shared.set("gone", True)
    assert shared.pop("gone") is True


def use_queue(queue, number):
    for item in (f"job {number}", {"n": number}, [number]):
        queue.put(item)
    queue.get()


CLASSES = {
    "account": (
        Account,
        use_account,
        lambda a: [a.balance, [list(one) for one in a.bookings], dict(a.by_purpose)],
    ),
    "counter": (raftd.ReplicatedCounter, use_counter, lambda c: c.value),
    "dict": (raftd.ReplicatedDict, use_dict, lambda d: dict(d.items)),
    "queue": (raftd.ReplicatedQueue, use_queue, lambda q: list(q.items)),
}


def main(name, data_dir, address, number, backup=None):
    make, use, state = CLASSES[name]
    shared, socket = make(), f"{data_dir}.sock"
    with raftd.BlockingNode(
        1, {1: address}, data_dir=data_dir, state_machine=shared, admin_socket=socket
    ) as node:
        node.ready()
        node.read_barrier()
        print(json.dumps(state(shared)))
        use(shared, int(number))
        print(json.dumps(state(shared)))
        if backup:
            raftctl = Path(sys.executable).with_name("raftctl")
            save = [raftctl, "-s", socket, "snapshot", "save", backup]
            subprocess.run(save, check=True, stdout=subprocess.DEVNULL)


if __name__ == "__main__":
    main(*sys.argv[1:])
