"""A refused repetition ends a loop on "unknown", and warns that the earlier call may have run."""

import time

import pytest

from raftd.consensus.forwarded import lacks_error
from raftd.objects.calling.retries import Retries, Unanswered
from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from raftd.state_machine.hosted import ApplyOutcome
from raftwire.errors import AdminError, Code
from tests.objects.changes import kinds, places
from tests.objects.changes.cluster import CLUSTER_VERSION, Cluster, Program
from tests.objects.changes.kinds import Field

pytestmark = pytest.mark.usefixtures("declared")

_A, _B = Field("a"), Field("b", "2")
_CHANGES = {"added": [_A, _B, Field("c", "7")], "removed": [_A], "default": [_A, Field("b", "3")]}


def _retries(argument, key=""):
    call = ObjectCall(MethodSpec(outcome, "put", ""), "", (argument,), {})
    call.idempotency_key = key
    return Retries(call, 10)


def _lose_answer(retries, in_batch):
    lost = AdminError(Code.TIMEOUT_UNKNOWN, "no answer")
    if in_batch:
        retries.continue_after(Unanswered("abc", 0, time.monotonic(), lost))
    with pytest.raises(AdminError) as raised:
        retries.after(lost, last=True)
    return raised.value.details["idempotency_key"]


def _send(node, retries):
    applied = node.apply(retries.command(CLUSTER_VERSION), retries.key.encode())
    if applied.outcome != ApplyOutcome.APPLIED:
        retries.after(AdminError(Code.REFUSED, applied.result.decode()))


@pytest.mark.sample(5)
@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize("change", _CHANGES)
@pytest.mark.parametrize("kind", kinds.RECORDS)
def test_after_a_change_of_the_class(kind, change, in_batch):
    old, new = (
        f"{kinds.record(kind, fields)}\n{places.source('list')}"
        for fields in ([_A, _B], _CHANGES[change])
    )
    node = Cluster(old).nodes[0]
    first = _retries(node.program.enter().build(1))
    _send(node, first)
    key = _lose_answer(first, in_batch)
    node.start(Program(new), node.checkpoint())
    with pytest.raises(AdminError, match="another command") as raised:
        _send(node, _retries(node.program.enter().build(1), key))
    error = raised.value
    assert (error.outcome, error.retryable) == ("not_applied", False)
    assert "may have been applied" in str(error)
    assert len(node.root.held) == 1


def _flag():
    source = "import enum, raftd\nRight = raftd.storable(enum.Flag('Right', 'READ'))"
    return Cluster(f"{source}\nRoot = raftd.ReplicatedDict").nodes[0].program.enter().Right.READ


def _refuse_name_and_number(retries):
    lacks = lacks_error({1: "Right.READ = 1"}, in_every_version=True)
    for error in AdminError(Code.REFUSED, "another command"), lacks:
        retries.command(CLUSTER_VERSION)
        retries.after(error)


def test_a_refused_number_does_not_hide_the_earlier_versions_of_a_call():
    retries = _retries(flag := _flag(), "order")
    retries.version = 2
    _refuse_name_and_number(retries)
    assert retries.command(CLUSTER_VERSION) == _retries(flag, "order").command(CLUSTER_VERSION)


def test_a_refused_number_ends_a_repetition():
    key = _lose_answer(_retries(flag := _flag()), False)
    with pytest.raises(AdminError, match="may have been applied") as raised:
        _refuse_name_and_number(_retries(flag, key))
    assert raised.value.outcome == "not_applied"


def test_after_a_rollback_of_the_method():
    root = "class Root(raftd.Replicated):\n @raftd.replicated(version={})\n def put(self, v): pass"
    old, new = (f"import raftd\n{root.format(version)}" for version in (1, 2))
    node, first = Cluster(new).nodes[0], _retries(1, "order")
    first.version = 2
    _send(node, first)
    node.start(Program(old), node.checkpoint())
    with pytest.raises(AdminError, match="another command") as raised:
        _send(node, _retries(1, "order"))
    assert "the program changed, that call may have been applied" in raised.value.hint


@pytest.mark.sample(2)
@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize("cause", ["another command", "RecursionError"])
@pytest.mark.parametrize("kind", kinds.RECORDS)
def test_a_refusal_with_an_unchanged_class_is_final(kind, cause, in_batch):
    body = "self.put(value)" if cause == "RecursionError" else "pass"
    root = f"class Root(raftd.Replicated):\n @raftd.replicated\n def put(self, value): {body}"
    node = Cluster(f"{kinds.record(kind, [_A])}\n{root}").nodes[0]
    build = node.program.enter().build
    first = _retries(build(1))
    node.apply(first.command(CLUSTER_VERSION), first.key.encode())
    key = _lose_answer(first, in_batch)
    with pytest.raises(AdminError, match=cause) as raised:
        _send(node, _retries(build(1 if cause == "RecursionError" else 2), key))
    assert raised.value.outcome == "not_applied"


def test_other_plain_arguments_are_not_applied():
    with pytest.raises(AdminError, match="another command") as raised:
        _retries(2, _lose_answer(_retries(1), True))
    assert raised.value.outcome == "not_applied"
