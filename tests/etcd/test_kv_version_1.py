"""At cluster version 1, ``kv`` applies every command exactly as release 0.1b does."""

import random

import pytest

from raftd.state_machine.kv import KvMachine
from raftd.state_machine.kv.refusals import Reason, reason_at_version_1
from raftwire.proto import kv_pb2 as pb
from tests.etcd.replay import MAKE_ROOM, limit_modules, replay

# python -m tests.etcd.test_kv_version_1 | OLD/bin/python -P tests/etcd/replay.py
HASH_OF_5DAE991 = "1e2fe4a193f0783b911fc7a22011207fca3c9a2d76289100437e29a34be549ae"


def key(rng):
    return rng.choice((b"a", b"b", b"c")) + b"%d" % rng.randrange(8) if rng.random() < 0.99 else b""


def keys(rng):
    return rng.choice(
        [
            {"key": key(rng)},
            {"key": key(rng)},
            {"key": key(rng)[:1], "prefix": True},
            {"key": key(rng), "range_end": rng.choice((key(rng), b"\0"))},
        ]
    )


def often(rng, share, value):
    return value if rng.random() < share else None


def step(rng, depth):
    kind = rng.choices(
        ("put", "delete", "range", "txn", "odd"), (8, 1.5, 3 * depth, 6 >> depth, 0.3)
    )
    if kind == ["put"]:
        put = pb.KvPut(
            key=key(rng),
            value=bytes(rng.choice((0, 5, 90, 400))),
            prev_kv=often(rng, 0.3, True),
            lease=often(rng, 0.2, rng.randrange(4)),
            ignore_value=often(rng, 0.05, True),
            ignore_lease=often(rng, 0.05, True),
        )
        return pb.KvCommand(put=put, scope=often(rng, 0.1, b"z"))
    if kind == ["delete"]:
        return pb.KvCommand(delete_range=pb.KvDeleteRange(**keys(rng), prev_kv=rng.random() < 0.4))
    if kind == ["range"]:
        wanted = pb.KvRange(
            **keys(rng),
            limit=often(rng, 0.3, rng.randrange(9)),
            keys_only=often(rng, 0.2, True),
            count_only=often(rng, 0.2, True),
            after=often(rng, 0.1, key(rng)),
            sort_target=often(rng, 0.2, rng.randrange(6)),
            descending=often(rng, 0.2, True),
            revision=often(rng, 0.2, 3),
            min_mod_revision=often(rng, 0.2, 10**6),
            exact_count=often(rng, 0.5, True),
        )
        return pb.KvCommand(range=wanted)
    if kind == ["txn"]:
        txn = pb.KvTxn()
        for _ in range(rng.randrange(3)):
            target = rng.choice(({"version": 1}, {"value": bytes(5)}, {"lease": 0}) * 9 + ({},))
            txn.compare.add(**keys(rng), relation=rng.randrange(4), **target)
        for branch in (txn.success, txn.failure):
            branch.extend(step(rng, depth + 1) for _ in range(rng.randrange(5)))
        return pb.KvCommand(txn=txn)
    return pb.KvCommand(delete=pb.KvDelete(key=key(rng)))


def commands():
    rng = random.Random(1)
    for number in range(6000):
        lease = rng.randrange(4)
        rare = (
            pb.KvCommand(lease_grant=pb.KvLeaseGrant(id=lease, ttl=rng.randrange(5)), scope=b"z"),
            pb.KvCommand(lease_revoke=pb.KvLeaseRevoke(id=lease, term=rng.randrange(3))),
            pb.KvCommand(compact=pb.KvCompact(revision=rng.randrange(number + 1))),
            pb.KvCommand(deny=pb.KvDeny(names=[str(lease)], allow=rng.random() < 0.5)),
            pb.KvCommandV0(cas=pb.KvCompareAndSwap(key=key(rng), absent=True, put=b"v")),
            pb.KvCommandV0(delete=pb.KvDelete(key=key(rng), prev_kv=True)),
            pb.KvCommandV0(delete_range=pb.KvDeleteRange(**keys(rng))),
        )
        data = (rng.choice(rare) if rng.random() < 0.15 else step(rng, 0)).SerializeToString()
        yield rng.choices((data, MAKE_ROOM, b"\x4a\x01\xff", data[:-1]), (97, 1, 1, 1))[0]


def test_results_refusals_and_records_are_those_of_the_release(monkeypatch):
    for module, name, value in limit_modules():
        monkeypatch.setattr(module, name, value)
    found, refusals = replay(commands())
    assert found == HASH_OF_5DAE991
    # Version 1 stores no codes, so they are found by the texts.
    assert all(reason_at_version_1(str(each)) == each.reason for each in refusals)
    unseen = {Reason.TOO_MANY_LEASES, Reason.TOO_MANY_DENIED}
    assert {each.reason for each in refusals} == set(Reason) - unseen


@pytest.mark.parametrize(
    ("command", "version"),
    [
        (pb.KvCommand(put=pb.KvPut(key=b"k")), 1),
        (pb.KvCommand(put=pb.KvPut(key=b"k"), scope=b"k"), 2),
        (pb.KvCommand(delete_range=pb.KvDeleteRange(key=b"a", range_end=b"b", prev_kv=True)), 1),
        (pb.KvCommand(txn={"success": [{"range": {"key": b"k", "exact_count": True}}]}), 1),
        (pb.KvCommand(txn={"failure": [{"range": {"key": b"k", "revision": 2}}]}), 2),
        (
            pb.KvCommand(
                txn={"success": [{"txn": {"success": [{"range": {"max_mod_revision": 2}}]}}]}
            ),
            2,
        ),
        (pb.KvCommand(cas={"key": b"k", "absent": True}), 2),
        (pb.KvCommandV0(delete={"key": b"k"}), 1),
        (pb.KvCommandV0(delete={"key": b"k", "prev_kv": True}), 2),
        (pb.KvCommandV0(delete_range={"prefix": True}), 2),
    ],
)
def test_commands_that_version_1_would_misread_need_version_2(command, version):
    assert KvMachine().cluster_version_needed(command.SerializeToString()) == version


if __name__ == "__main__":
    print("\n".join(command.hex() for command in commands()))
