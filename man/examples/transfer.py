"""Move 30 from one account to another, atomically: python transfer.py /run/raftd/1.sock."""

import sys

from raftwire import Client, kv
from raftwire.admin import new_key


def transfer(client: Client, source: str, target: str, amount: int) -> bool:
    """Return False if the source has too little. Others may transfer at the same time."""
    while True:
        debit, credit = client.kv.get(source), client.kv.get(target)
        if debit is None or credit is None or int(debit.value) < amount:
            return False
        result = client.kv.txn(
            compare=[
                kv.KvCompare(key=debit.key, mod_revision=debit.mod_revision),
                kv.KvCompare(key=credit.key, mod_revision=credit.mod_revision),
            ],
            success=[
                kv.put(source, str(int(debit.value) - amount)),
                kv.put(target, str(int(credit.value) + amount)),
            ],
            idempotency_key=new_key(),  # So the client can retry after a lost answer.
        )
        if result.succeeded:  # Otherwise an account has changed: read both again.
            return True


with Client(*sys.argv[1:]) as client:
    client.kv.cas("accounts/ann", "50", expect_absent=True)
    client.kv.cas("accounts/bob", "0", expect_absent=True)
    print(transfer(client, "accounts/ann", "accounts/bob", 30))
    for pair in client.kv.range("accounts/"):
        print(pair.key.decode(), pair.value.decode())
