"""A member with a replicated dict, for release 0.1b and today's code: evaluates each input line.

python member.py ID PEERS OPTIONS
"""

import json
import sys

import raftd


class Ledger(raftd.ReplicatedDict):
    def __init__(self):
        super().__init__()
        self.total = 0

    @raftd.replicated
    def book(self, key, amount):
        self.total += amount
        if self.total < 0:
            raise ValueError("overdrawn")
        self.set(key, [amount, self.total])
        return self.total


if __name__ == "__main__":
    id, peers, options = map(json.loads, sys.argv[1:])
    ledger = Ledger()
    peers = dict(enumerate(peers, 1))
    with raftd.BlockingNode(
        id, peers, data_dir=str(id), admin_socket=f"{id}.sock", state_machine=ledger, **options
    ) as node:
        for line in sys.stdin:
            try:
                answer = eval(line)
            except Exception as error:
                answer = f"{type(error).__name__}: {error}"
            print(json.dumps(answer), flush=True)
