"""The operator's requests, which a node's service takes as it takes those of raftctl."""

from __future__ import annotations

from dataclasses import dataclass

from raftd.service.access import Role, User
from raftd.service.budget import Account
from raftd.service.relay import InProcessCaller
from raftwire.admin import Request, Response
from raftwire.errors import AdminError
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change

_OPERATOR = User(0, 1, Role.ADMINISTRATOR)


@dataclass
class Answer:
    """The answer to a request, once it has come."""

    response: Response | None = None
    error: AdminError | None = None

    def has_come(self):
        return self.response is not None or self.error is not None


def ask(world, node_id, seconds, then=lambda answer: None, **body):
    """Send a request to a node; return the `Answer` that it fills in before it calls ``then``."""
    answer = Answer()

    async def asking(service):
        caller = InProcessCaller(service.answers, _OPERATOR, Account(limited=False))
        request, sent = Request(id=1, deadline_ms=int(seconds * 1000), **body), None
        if request.HasField("member_change"):
            sent = world.answers.sent(world.nodes[node_id], request.member_change)
        service.serve(caller, request)
        try:
            answer.response = await caller.answer()
        except AdminError as error:
            answer.error = error
        then(answer)
        if sent is not None:
            world.answers.answered(sent, answer)

    world.perform(node_id, lambda node: node.run_task(asking(node.service)))
    return answer


def draw_variant(rng, earlier, conf):
    """Return an earlier command again, perhaps with other options; or one that contradicts it."""
    command, chance = Change(), rng.random()
    command.CopyFrom(earlier)
    if chance < 0.45:
        return command
    if chance < 0.65:
        command.wait, command.no_wait = rng.random() < 0.5, rng.random() < 0.3
        if command.voters:
            command.kind = rng.choice((Change.BEGIN, Change.BEGIN, Change.CHANGE))
            command.auto_finalize = command.kind == Change.BEGIN and rng.random() < 0.5
        return command
    if chance < 0.75:
        return Change(kind=Change.FINALIZE)
    if chance < 0.85:
        return Change(kind=rng.choice((Change.BEGIN, Change.CHANGE)), voters=sorted(conf.voters))
    node_id = earlier.id or rng.choice(sorted(conf.voters ^ {*earlier.voters} or conf.voters))
    kind = rng.choice((Change.PROMOTE, Change.DEMOTE, Change.REMOVE))
    return Change(kind=kind, id=node_id, wait=True)


def draw_command(rng, conf, newcomers, addresses, *, planned):
    """Return a random command, usually one that suits the configuration ``conf``."""
    force = rng.random() < 0.05
    if rng.random() < (0.85 if conf.joint else 0.4 if planned else 0.02):
        kind = Change.FINALIZE if conf.joint and rng.random() < 0.7 else Change.ABORT
        return Change(kind=kind, unsafe=force, wait=rng.random() < 0.3)
    voters, learners = sorted(conf.voters), sorted(conf.learners)
    members = sorted(conf.members())
    kinds = [Change.CHANGE, Change.CHANGE, Change.BEGIN, Change.REMOVE, Change.REMOVE]
    kinds += [Change.DEMOTE] + [Change.PROMOTE] * bool(learners)
    if newcomers:
        kinds += [Change.ADD, Change.ADD_LEARNER, Change.ADD_VOTER, Change.REPLACE]
    if len(newcomers) > 1:
        kinds += [Change.CHANGE] * 6
    change = Change(kind=rng.choice(kinds), unsafe=force, wait=rng.random() < 0.7)
    if change.kind in (Change.CHANGE, Change.BEGIN):
        pool = rng.choice([members, members + newcomers, learners + newcomers or members])
        change.voters.extend(sorted(rng.sample(pool, min(len(pool), rng.choice((1, 2, 3, 3, 5))))))
        rest = [node_id for node_id in members + newcomers if node_id not in change.voters]
        change.learners.extend(node_id for node_id in rest if rng.random() < 0.2)
        change.addrs.update({i: addresses[i] for i in (*change.voters, *change.learners)})
        change.successor = rng.choice(change.voters) if rng.random() < 0.2 else 0
    elif change.kind == Change.REPLACE:
        change.id, change.new_id = rng.choice(members), rng.choice(newcomers)
        change.addr = addresses[change.new_id]
    elif change.kind in (Change.ADD, Change.ADD_LEARNER, Change.ADD_VOTER):
        change.id = rng.choice(newcomers)
        change.addr = addresses[change.id]
    else:
        among = {Change.PROMOTE: learners, Change.DEMOTE: voters, Change.REMOVE: members}
        change.id = rng.choice(among[change.kind])
    return change
