"""Random requests of etcd's API, in JSON, on few keys so that they meet each other."""

from base64 import b64decode

from tests.etcd.servers import b64

KEYS = [b"\0", b"a", b"a\0", b"a\xff", b"b", *(b"k/%d" % number for number in range(20)), b"\xff"]
_COMPARED = {
    "VERSION": "version",
    "CREATE": "create_revision",
    "MOD": "mod_revision",
    "VALUE": "value",
    "LEASE": "lease",
}


class Requests:
    """Draws requests; keep `revision` at that of the store."""

    def __init__(self, rng):
        self.rng, self.revision = rng, 1

    def draw(self):
        """Return a path and a body."""
        makers = {
            "kv/put": (10, self.put),
            "kv/range": (12, self.range),
            "kv/deleterange": (1.5, self.delete),
            "kv/txn": (10, self.txn),
            "kv/compaction": (0.3, lambda: {"revision": max(2, self.some_revision())}),
            "lease/grant": (1.5, lambda: {"ID": self.rng.randint(1, 4), "TTL": 3000}),
            "lease/revoke": (0.4, lambda: {"ID": self.lease()}),
            "lease/keepalive": (0.4, lambda: {"ID": self.lease()}),
            "lease/timetolive": (0.6, lambda: {"ID": self.lease(), "keys": self.chance(0.7)}),
            "lease/leases": (0.3, dict),
        }
        (path,) = self.rng.choices(list(makers), [weight for weight, _ in makers.values()])
        return path, makers[path][1]()

    def chance(self, share):
        return self.rng.random() < share

    def some(self, **fields):
        """Return each of the fields with the chance that stands before its value."""
        return {name: value for name, (share, value) in fields.items() if self.chance(share)}

    def key(self):
        return b64(self.rng.choice(KEYS) if self.chance(0.995) else b"")

    def keys(self, share=0.6):
        ends = (self.key(), self.key(), b64("k0"), b64("\0"))
        return {"key": self.key(), **self.some(range_end=(share, self.rng.choice(ends)))}

    def value(self):
        (size,) = self.rng.choices((0, 1, 200, 5000, 140_000), (2, 20, 5, 2, 1))
        return b64(self.rng.choice((b"x", b"y", b"\xff")) * size)

    def lease(self):
        return self.rng.choice((1, 2, 3, 4, 4, -1))

    def some_revision(self):
        return self.revision - self.rng.choice((0, 0, 1, 2, 5, 9, 30, -1, 10**6))

    def put(self):
        body = {"key": self.key(), **self.some(prev_kv=(0.3, True), lease=(0.15, self.lease()))}
        body |= self.some(ignore_value=(0.05, True), ignore_lease=(0.05, True))
        return body | self.some(value=(0.1 if "ignore_value" in body else 0.95, self.value()))

    def delete(self):
        return self.keys(0.3) | self.some(prev_kv=(0.5, True))

    def range(self):
        rng = self.rng
        bounds = [f"{end}_{kind}_revision" for end in ("min", "max") for kind in ("mod", "create")]
        return self.keys() | self.some(
            limit=(0.4, rng.choice((1, 2, 5, 0, -1))),
            revision=(0.3, self.some_revision()),
            sort_order=(0.4, rng.choice(("NONE", "ASCEND", "DESCEND", "DESCEND"))),
            sort_target=(0.3, rng.choice(("KEY", "VERSION", "CREATE", "MOD", "VALUE"))),
            keys_only=(0.2, True),
            count_only=(0.1, True),
            serializable=(0.1, True),
            **{name: (0.06, rng.choice((0, self.some_revision()))) for name in bounds},
        )

    def compare(self):
        target, name = self.rng.choice(list(_COMPARED.items()))
        if self.chance(0.05):
            name = self.rng.choice(list(_COMPARED.values()))
        numbers = (0, 0, 1, 2, -1, self.some_revision())
        value = self.value() if name == "value" else self.rng.choice(numbers)
        result = self.rng.choice(("EQUAL", "GREATER", "LESS", "NOT_EQUAL"))
        return self.keys(0.2) | {"target": target, "result": result, name: value}

    def txn(self, depth=0):
        rng = self.rng
        makers = {"request_range": self.range}
        if self.chance(0.8):
            makers |= {"request_put": self.put, "request_delete_range": self.delete}
        if depth < 2 and self.chance(0.3):
            makers["request_txn"] = lambda: self.txn(depth + 1)
        body = {"compare": [self.compare() for _ in range(rng.randrange(3))]}
        for branch in ("success", "failure"):
            kinds = rng.choices(list(makers), k=rng.randrange(4))
            body[branch] = [{kind: makers[kind]()} for kind in kinds]
        return body


def steps_of(txn, kind):
    """Yield the steps of one kind in all branches of a transaction."""
    for step in (*txn.get("success", ()), *txn.get("failure", ())):
        if "request_txn" in step:
            yield from steps_of(step["request_txn"], kind)
        elif kind in step:
            yield step[kind]


def may_change_a_key_twice(txn):
    """Return whether one of the two branches of a transaction could."""
    for branch in ("success", "failure"):
        half = {branch: txn[branch]}
        puts = [b64decode(put["key"]) for put in steps_of(half, "request_put")]
        for delete in steps_of(half, "request_delete_range"):
            start, end = b64decode(delete["key"]), b64decode(delete.get("range_end", ""))
            if any(key == start or (key > start and (end == b"\0" or key < end)) for key in puts):
                return True
        if len(set(puts)) < len(puts):
            return True
    return False
