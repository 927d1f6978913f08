"""An object that uses only what release 0.2.0 offers."""

import raftd

NAMES = ["ann", "bob", "cy", "Дима", "e/é"]


class Overdrawn(Exception):
    def __init__(self, position, name):
        super().__init__(position, name)
        self.name = name


class Branch(raftd.Replicated):
    def __init__(self):
        self.visits = {}

    def visit(self, name):
        self.visits[name] = self.visits.get(name, 0) + 1
        return list(self.visits)


class Bank(raftd.Replicated):
    def __init__(self):
        self.position = 0
        self.journal = raftd.ReplicatedDict()
        self.accounts = raftd.ReplicatedDict()
        self.frozen = raftd.ReplicatedSet()
        self.branch = Branch()
        self.recent = []
        self.by_amount = {}
        self._fees = 0

    def _enter(self, call):
        self.position += 1
        self.journal[str(self.position)] = call
        return self.position

    @raftd.replicated
    def deposit(self, call, name, amount):
        account = self.accounts.get(name) or {"balance": 0, "notes": []}
        account["balance"] += amount
        account["notes"] = [*account["notes"][-3:], amount / 8]
        self.accounts[name] = account
        self.by_amount[amount % 7] = name
        return [self._enter(call), account, list(self.by_amount)]

    @raftd.replicated
    def transfer(self, call, source, target, amount):
        """Fail in several ways, and only after changes that must then be undone."""
        before = self.position
        self._enter(call)
        self._fees += 1
        self.recent.append([source, target])
        del self.recent[:-5]
        for name, change in ((target, amount), (source, -amount)):
            if name not in self.accounts:
                raise KeyError(before, name)
            self.accounts[name]["balance"] += change
        if source in self.frozen:
            raise ValueError(before, {"frozen": source})
        if self.accounts[source]["balance"] < 0:
            raise Overdrawn(before, source)
        return [self.position, self.accounts[source]["balance"], self._fees]

    @raftd.replicated
    def freeze(self, call, name, frozen):
        (self.frozen.add if frozen else self.frozen.discard)(name)
        return [self._enter(call), len(self.frozen)]

    @raftd.replicated
    def close(self, call, name):
        self.by_amount = {key: owner for key, owner in self.by_amount.items() if owner != name}
        return [self._enter(call), self.accounts.pop(name, None)]

    @raftd.replicated
    def visit(self, call, name, rebuilt):
        if rebuilt:
            self.branch = Branch()
        return [self._enter(call), self.branch.visit(name)]

    @raftd.replicated
    def convert(self, call, name):
        """Store a value whose type depends on the cluster version. Only digests compare it."""
        self.converted = (name, {1: (2.5, None)})
        return [self._enter(call)]

    @raftd.replicated
    def spoil(self, call):
        self._enter(call)
        self.recent.append(object())

    @raftd.readonly
    def balance(self, call, name):
        return [self.position, self.accounts.get(name), self._fees]

    @raftd.readonly
    def state(self):
        plain = [self.branch.visits, self.recent, self.by_amount, self._fees]
        state = [sorted(self.accounts.items()), sorted(self.frozen), plain]
        return [[self.journal[str(n + 1)] for n in range(self.position)], repr(state)]


make = Bank


def draw(rng):
    name, other, amount = rng.choice(NAMES), rng.choice(NAMES), rng.choice((1, 30, 75, 2**70))
    calls = {
        ("deposit", name, amount): 5,
        ("transfer", name, other, amount): 6,
        ("freeze", name, rng.random() < 0.3): 1,
        ("close", name): 1,
        ("visit", name, rng.random() < 0.2): 2,
        ("convert", name): 0.5,
        ("spoil",): 0.5,
        ("balance", name): 4,
    }
    return rng.choices(list(calls), list(calls.values()))[0]
