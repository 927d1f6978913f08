"""One change in one place, with the calls, upgrades, rollbacks, restarts and snapshots of a seed.

The oracle: members have the same digests and records, each reads what a model says, and a set finds
exactly what it lists. Or else the change is refused with advice, and the cluster goes on as it was.
"""

import random
from contextlib import suppress

from raftd.state_machine.sessions import RESULT_BYTES_MAX
from tests.objects.changes import kinds, places
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program, Refused, Wrong

STEPS = 6


def combinations():
    return [
        (case, name)
        for case in kinds.cases()
        for name, place in places.PLACES.items()
        if case.is_hashable or not place.is_hashed
    ]


class Run:
    def __init__(self, case, place, seed):
        self._case, self._name, self._place = case, place, places.PLACES[place]
        self._is_set = self._place.is_hashed or place.endswith("ReplicatedSet")
        self._chance = random.Random(f"{case.name} {place} {seed}")
        has_hash = case.is_hashable and case.change != "its kind changes"
        additions = [each for each in places.ADDED if has_hash or "set" not in each.lower()]
        self._added = self._chance.choice(additions)
        # Together with another default it is refused.
        has_other_default = case.change.endswith(("default changes", "factory changes"))
        nested = "" if has_other_default else self._chance.choice(additions)
        self._sources = [
            release + places.source(place, *((self._added, nested) if number else ()))
            for number, release in enumerate(case.releases)
        ]
        self._cluster = Cluster(self._sources[0])
        self._releases = dict.fromkeys(self._cluster.nodes, 0)
        self._model = []  # The meaning of each value that is held.
        self._count = 0
        self._batches = []  # The arguments of each; its number is its idempotency key.
        self._offers = {}  # By that number: how many of its calls have succeeded.
        self.refusals = 0

    def run(self):
        chance, nodes, last = self._chance, self._cluster.nodes, len(self._sources) - 1
        self._put(nodes[0], full=chance.random() < 0.5)
        self._make(nodes[0])
        # All the way up, and back, and up again; in between, anything.
        for goal in (*range(1, last + 1), *range(last - 1, -1, -1), 1):
            if chance.random() < 0.3:  # A new node tries the release first.
                self._cluster.admit(self._sources[goal])
                self._cluster.dismiss()
                self._revive()
            waiting = chance.sample(nodes, 3)
            for _ in range(chance.randint(2, STEPS)):
                if waiting and chance.random() < 0.5:
                    self._deploy(waiting.pop(), goal)
                else:
                    chance.choice(self._moves())(chance.choice(self._cluster.running()))
                self._look()
            for node in waiting:
                self._deploy(node, goal)
                if chance.random() < 0.5:
                    chance.choice([self._change, self._duplicate, self._renew, self._batch])(node)
                self._examine(node)
            self._cluster.record(chance.choice(nodes))
            self._put(chance.choice(nodes), full=chance.random() < 0.5)
            self._look()
            if set(self._releases.values()) != {goal}:
                break
            if not goal:
                self._revise()
        if self._case.verdict == kinds.REFUSED and not self.refusals:
            raise Wrong("the change was not refused")
        return self

    def _moves(self):
        moves = [self._put, self._put_all, self._make, self._change, self._cluster.record]
        moves += [self._duplicate, self._examine, self._crash, self._save, self._lag, self._renew]
        moves += [self._batch]
        moves += [self._add_initial_item] * (self._added == "ReplicatedSet")
        return moves + [self._discard] * self._name.endswith("ReplicatedSet")

    # --- calls ----------------------------------------------------------------------------------

    def _next(self):
        self._count += 1
        return self._count

    def _call(self, node, *call):
        result = self._cluster.call(node, *call)
        self._revive()
        return result

    def _put(self, node, full=False):
        module = node.program.enter()
        value = module.build(self._next(), full)
        # Compared as it is stored, a model with other `model_fields_set` is another item.
        is_compared_as_stored = self._is_set and not self._place.is_hashed
        is_other = is_compared_as_stored and hasattr(value, "model_fields_set")
        if not (full or is_other) and hasattr(module, "spell_out") and self._chance.random() < 0.5:
            value = module.spell_out(self._count)
        try:
            result = self._call(node, "put", value)
        except Refused:
            is_mixed = len(set(self._releases.values())) > 1
            if not is_mixed:
                raise Wrong("a call is refused although all members have its code") from None
            return
        meant = module.meaning(value)
        is_returned = self._name == "result" and node.program.module is module
        if is_returned and module.meaning(result) != meant:
            raise Wrong(f"the result {result} is not the argument {value}")
        self._add({**self._case.defaults, **meant})

    def _put_all(self, node):
        self._put(node, full=True)

    def _make(self, node):
        number = self._next()
        self._call(node, "make", number)
        module = node.program.enter()
        meant = module.meaning(module.build(number))
        # Its defaults may be those of any release, but the same on every member and for ever.
        self._add({key: meant[key] for key in ("a", "is") if key in meant})

    def _add(self, meant):
        if self._name in ("argument", "result"):
            return
        if self._name == "attribute":
            self._model.clear()
        if not (self._is_set and meant in self._model):
            self._model.append(meant)

    def _change(self, node):
        self._call(node, "change")
        before, self._model = self._model, []
        for meant in before:
            self._add(node.program.module.bumped(meant))

    def _duplicate(self, node):
        self._call(node, "duplicate", self._chance.randrange(12))

    def _renew(self, node):
        self._call(node, "renew", self._chance.random() < 0.5)

    def _batch(self, node):
        """Send calls that raise or return instances in one entry, or repeat an earlier entry."""
        chance, batches = self._chance, self._batches
        # After one long result, a few calls reach the limit at which a batch ends.
        first = 0, chance.random() < 0.1, RESULT_BYTES_MAX - chance.randrange(6000)
        others = [(n, chance.random() < 0.5, chance.randrange(3000 // n**2)) for n in range(1, 7)]
        batches.append([first, *others])
        number = chance.randrange(len(batches)) if chance.random() < 0.3 else len(batches) - 1
        results = self._cluster.batch(node, "offer", batches[number], b"%d" % number)
        self._revive()
        ran = batches[number][: len(results)]
        self._offers.setdefault(number, sum(not fails for _, fails, _ in ran))
        for call, result in zip(ran, results, strict=True):
            if result is not None:  # Otherwise it was too long to remember.
                self._check_offer(node, result, *call[:2])

    def _check_offer(self, node, result, number, fails):
        try:
            values, has_failed = self._cluster.outcome(node, result)[1:], False
        except ValueError as error:
            values, has_failed = error.args[1:], True
        module = node.program.enter()
        expected = _order(module.meaning(module.build(number)))
        if has_failed != fails or any(_order(module.meaning(each)) != expected for each in values):
            raise Wrong(f"call {number} of a batch has the result {result[-200:]}")

    def _examine(self, node):
        """Members must give the same answers, which the digest has."""
        kinds_of_values, *_ = self._call(node, "examine", self._case.is_hashable)
        if not all(map(all, kinds_of_values)):
            raise Wrong("a value is not of exactly its declared class")

    def _discard(self, node):
        node.program.enter()
        if values := node.root.values():
            at = self._chance.randrange(len(values))
            with suppress(Refused):  # Another member lacks a field or a version that it has.
                if not self._call(node, "discard", values[at]):
                    raise Wrong(f"a set lists {values[at]}, and cannot remove it")
                del self._model[at]

    def _add_initial_item(self, node):
        """A set has its initial items, whether or not the cluster has stored them yet."""
        node.program.enter()
        if self._releases[node]:
            item = self._chance.choice(list(node.root.added))
            with suppress(Refused):  # Another member lacks the set, or a part of the item.
                if self._call(node, "added.add", item):
                    raise Wrong(f"a new set lists {item}, and does not find it")
                for each in self._cluster.running():  # The first release could not apply the call.
                    each.program.enter()
                    self._save(each)

    # --- events ---------------------------------------------------------------------------------

    def _start(self, node, release, disk):
        """Start a member; if that is refused, start the release that it had."""
        try:
            node.start(Program(self._sources[release]), disk)
        except Refused as refusal:
            self.refusals += 1
            advice = self._case.advice, self._is_set and self._case.advice_in_sets
            is_advised = any(each and each in str(refusal) for each in advice)
            if not is_advised or release == self._releases[node]:
                raise Wrong(f"it is refused: {refusal}") from None
            node.start(Program(self._sources[self._releases[node]]), disk)
        else:
            self._releases[node] = release
        self._cluster.catch_up(node)
        self._revive()

    def _revive(self):
        """A member may stop at a value that only other code can read, and go on with that code."""
        for node in self._cluster.nodes:
            if node.failure:
                if self._case.verdict == kinds.SAFE or "this program lacks" not in node.failure:
                    raise Wrong(f"a member has stopped: {node.failure}")
                self.refusals += 1
                self._releases[node] = 1 - self._releases[node]
                node.start(Program(self._sources[self._releases[node]]), node.saved)
                self._cluster.catch_up(node)
                if node.failure:
                    raise Wrong(f"a member has stopped with every release: {node.failure}")

    def _deploy(self, node, release):
        chance = self._chance
        if chance.random() < 0.5:
            node.is_up = False
            self._make(next(other for other in self._cluster.running()))
        # What can only be found in the data is found if the member has saved that data.
        if self._case.verdict != kinds.SAFE or chance.random() < 0.5:
            node.saved = node.checkpoint()
        self._start(node, release, node.saved)
        if chance.random() < 0.7:
            self._prepare(node)
        if chance.random() < 0.5:
            self._put(node, full=chance.random() < 0.5)

    def _prepare(self, node):
        try:
            self._cluster.prepare(node)
        except Refused:
            if len(set(self._releases.values())) == 1:
                raise Wrong("initial values wait although all members have their code") from None
        self._revive()

    def _revise(self):
        """Let a release that was rolled back return with another initial value."""
        self._sources = [source.replace("ATTEMPT", "second") for source in self._sources]
        for node in self._cluster.nodes:  # It must not replay the calls of the first attempt.
            self._save(node)

    def _save(self, node):
        node.saved = node.checkpoint()

    def _crash(self, node):
        self._start(node, self._releases[node], node.saved)

    def _lag(self, node):
        """Let a member miss a call, and get a snapshot."""
        node.is_up = False
        other = self._chance.choice(self._cluster.running())
        self._chance.choice([self._put, self._make, self._change])(other)
        node.program.enter()
        node.install(other.checkpoint())
        node.is_up, node.saved = True, node.checkpoint()

    # --- the oracle -----------------------------------------------------------------------------

    def _look(self):
        nodes = self._cluster.running()
        for node in nodes:
            module = node.program.enter()
            try:
                values = node.root.values()
                meanings = [module.meaning(value) for value in values]
            except LookupError as error:
                raise Wrong(f"a member cannot read a value: {error}") from None
            self._compare(meanings)
            if node.root.offers != sum(self._offers.values()):
                raise Wrong("a member has skipped or repeated a call of a batch")
            if hasattr(module, "is_intact") and not all(map(module.is_intact, values)):
                raise Wrong("a stored field hides a member of its class")
            if self._is_set:
                self._check_set(module, node.root.has, values)
        if CLUSTER_VERSION > 3 and any(node.records() != nodes[0].records() for node in nodes):
            raise Wrong("verify agrees on different records")

    def _compare(self, meanings):
        model = self._model
        if not self._place.is_ordered:
            meanings, model = (sorted(each, key=_order) for each in (meanings, model))
        if len(meanings) != len(model):
            raise Wrong(f"verify agrees, and a member has {meanings} instead of {model}")
        for found, meant in zip(meanings, model, strict=True):
            if any(meant.setdefault(key, value) != value for key, value in found.items()):
                raise Wrong(f"verify agrees, and a member reads {found} instead of {meant}")

    def _check_set(self, module, has, values):
        if missing := [value for value in values if not has(value)]:
            raise Wrong(f"a set lists {missing}, and does not find it")
        for number in range(max(self._count - 3, 0), self._count + 1):
            for value in (module.build(number), module.build(number, True)):
                meant = module.meaning(value)
                same = [each for each in self._model if meant.items() <= each.items()]
                # An item is another one if it has a field, unknown here, that is not the default.
                hidden = [v for each in same for k, v in each.items() if k not in meant]
                is_plain = all(each in (2, *self._case.defaults.values()) for each in hidden)
                if (has(value) and not same) or (same and is_plain and not has(value)):
                    raise Wrong(f"a set of {values} is wrong about {value}")


def _order(meant):
    return meant.get("a", 0), sorted(meant.get("is", ()))
