"""Nodes whose code differs: schemas in the log, refusals at the start, health and previews."""

import collections
import contextlib
import dataclasses
import enum

import pytest

import raftd
from raftctl.ports import free_port
from raftd.duties.member_code import MemberCode
from raftd.duties.versions import Versions
from raftd.objects.format import classes
from raftd.objects.format.batch import EMPTY_BATCH, batch_needing
from raftd.objects.format.calls import ObjectCall
from raftwire import Client, admin
from tests.embed.test_versions import Shop, Shop2, refused
from tests.harness.ctl import run_ctl
from tests.harness.processes import wait_for


@pytest.fixture(autouse=True)
def _without_declared_classes(monkeypatch):
    monkeypatch.setattr(classes, "BY_TYPE", {})
    monkeypatch.setattr(classes, "BY_NAME", {})


def declare(*fields, **options):
    return raftd.storable(dataclasses.make_dataclass("Job", fields, frozen=True), **options)


def missing_code(node):
    return [each.text for each in node.client.health().health.reasons if "code" in each.cause]


def test_a_change_that_is_not_safe_keeps_the_node_from_starting(start):
    job = declare(("retries", int, 3))
    cluster = start(raftd.ReplicatedSet)
    cluster[1].add(job(4))
    cluster.stop(1)
    declare(("attempts", int, 3))
    with pytest.raises(raftd.CannotApply, match=r"renamed=\{'attempts': 'retries'\}"):
        cluster.restart(1)
    job = declare(("attempts", int, 5), renamed={"attempts": "retries"})
    cluster.restart(1)
    cluster.sync()
    with raftd.ObjectClient(cluster.socket(1)) as client:
        for jobs in (cluster[1], client.connect(raftd.ReplicatedSet())):
            assert (list(jobs), job(4) in jobs, job() in jobs) == ([job(4)], True, False)


def test_a_call_with_a_new_field_waits_for_its_schema(start, monkeypatch):
    job = declare(("retries", int, 3))
    cluster = start(raftd.ReplicatedSet)
    cluster[1].add(job(4))
    job, machine = declare(("retries", int, 3), ("owner", str, "")), cluster[1]._raftd.state.machine
    monkeypatch.setattr(machine, "lacks", lambda *_: "")  # As if all members had the field.
    monkeypatch.setattr(Versions, "_propose_due", lambda _: None)
    due = machine._raftd_next_command([machine.features()])
    monkeypatch.setattr(MemberCode, "due", lambda *_: due)
    refusal = cluster[1]._raftd.state.link.access.running().versions.checks.check
    command = ObjectCall(raftd.ReplicatedSet.add._raftd_spec, "", [job(4, "me")], {}).command()
    error = refusal("", command)
    assert error.retryable
    assert error.message == "the cluster is about to record the field Job.owner"
    cluster.node(1).propose(due)
    assert cluster[1].add(job(4, "me"))


def propose_with(client, field, key):
    """Propose as a client whose Job has this field."""
    proposal = admin.propose(EMPTY_BATCH, key)
    proposal.request.propose.prerequisite = batch_needing([("Job", field)])
    return client.call(proposal)


def test_the_fields_of_a_client_are_checked_before_the_node_has_their_schema(start, monkeypatch):
    declare("name")
    monkeypatch.setattr(MemberCode, "due", lambda *_: None)
    client = start(raftd.ReplicatedSet).node(1).client
    propose_with(client, "name", "a")
    assert "lacks Job.tags" in str(refused(propose_with, client, "tags", "b"))


def test_a_repetition_with_a_new_field_gets_its_result_from_a_member_that_missed_it(start):
    declare("name")
    cluster = start(raftd.ReplicatedSet, 3)
    cluster.partition(3)
    cluster.wait_for(lambda: not cluster.node(3).leader)
    first = propose_with(cluster.node(1).client, "name", "once")
    assert propose_with(cluster.node(1).client, "tags", "once").index == first.index
    assert not missing_code(cluster.node(1))
    with Client(cluster.socket(3), cluster.socket(1)) as client:
        assert propose_with(client, "tags", "once").index == first.index
    assert not cluster[3]._raftd.state.link.access.running().versions.checks.lacking_code()


def test_only_a_prerequisite_of_recorded_fields_goes_unchecked(start):
    declare("name")
    member = start(raftd.ReplicatedSet)[1]._raftd.state.link.access.running()
    is_met, usual = member.applier.default.machine._raftd_is_met, batch_needing([("Job", "name")])
    assert is_met(usual)
    others = [usual.replace(part, b"x") for part in (b"Job", b"name", b"fields", b"batch")]
    malformed = [b"\xff", b"1", b"[]", b"[" * 10**5, batch_needing([([], [])]), batch_needing([()])]
    assert not any(map(is_met, others + malformed))


def test_a_member_without_a_leader_does_not_promise_a_schema(start):
    declare("name")
    cluster = start(raftd.ReplicatedSet, 2)
    job = declare("name", ("owner", str, ""))
    cluster.restart(1)
    cluster.sync()
    cluster.stop(1)
    cluster.restart(2)
    command = ObjectCall(raftd.ReplicatedSet.add._raftd_spec, "", [job(4, "me")], {}).command()
    with (
        Client(cluster.socket(2), retries=False) as client,
        pytest.raises(raftd.AdminError, match="no quorum"),
    ):
        client.call(admin.propose(command, ""))


@pytest.mark.sample(1)
@pytest.mark.parametrize("version", [3, 4])
def test_a_call_with_flags_is_repeated_across_the_raise_of_the_version(start, version):
    rights = raftd.storable(enum.Flag("Rights", "READ WRITE"))
    cluster = start(raftd.ReplicatedSet, max_cluster_version=version)
    assert cluster[1].add(rights.READ)
    for _ in range(2):
        with raftd.ObjectClient(cluster.socket(1)) as client:
            for tags in (cluster[1], client.connect(raftd.ReplicatedSet())):
                assert tags.add.options(idempotency_key="once")(rights.WRITE)
        cluster.restart(1, max_cluster_version=4)
        cluster.wait_for(lambda: cluster[1]._raftd.state.schemas)
    assert (rights.READ in cluster[1], len(cluster[1])) == (True, 2)


def test_a_barrier_undoes_what_a_read_has_changed(start):
    class Jobs(raftd.Replicated):
        def __init__(self):
            self.by_owner = collections.defaultdict(list)

    cluster = start(Jobs)
    assert cluster[1].by_owner["nobody"] == []
    cluster.node(1).read_barrier()
    assert cluster[1].by_owner == {}


def test_health_and_doctor_name_a_member_whose_code_makes_calls_be_refused(start):
    cluster = start(Shop, 3)
    cluster.restart(1, Shop2), cluster.restart(2, Shop2)
    cluster.sync()
    assert cluster[1].price() == 10
    assert missing_code(cluster.node(1)) == []
    refused(cluster[1].bonus)
    text = "calls are refused: the code of node 3 lacks Shop2.bonus()"
    for id in (1, 2, 3):
        cluster.wait_for(lambda id=id: missing_code(cluster.node(id)) == [text])
    assert text in run_ctl("-s", str(cluster.socket(2)), "--json", "doctor").out
    cluster.restart(3, Shop2)
    for id in (1, 2, 3):
        cluster.wait_for(lambda id=id: missing_code(cluster.node(id)) == [])


@pytest.mark.long
def test_they_also_name_a_member_whose_class_lacks_a_field(start):
    declare("name")
    cluster = start(raftd.ReplicatedSet, 3)
    cluster.sync()
    job = declare("name", ("owner", str, ""))
    cluster.restart(1), cluster.restart(2)
    cluster.sync()
    refused(cluster[1].add, job("backup", "me"))
    text = "calls are refused: the code of node 3 lacks Job.owner"
    cluster.wait_for(lambda: missing_code(cluster.node(2)) == [text])
    assert text in run_ctl("-s", str(cluster.socket(2)), "--json", "doctor").out
    cluster.restart(3)
    cluster.wait_for(lambda: missing_code(cluster.node(2)) == [])


def test_a_preview_names_a_field_that_a_new_learner_lacks(start, short_dir):
    declare("name", ("owner", str, ""))
    cluster, address = start(raftd.ReplicatedSet), f"127.0.0.1:{free_port()}"
    cluster.sync()
    declare("name")
    options = {"listen": address, "data_dir": short_dir / "2", "join": [cluster.peers[1]]}

    def warnings():
        return "".join(cluster.node(1).client.member_add_learner(2, address, dry_run=True).warnings)

    with raftd.BlockingNode(2, state_machine=raftd.ReplicatedSet(), **options):
        wait_for("the preview", lambda: "node 2 lacks Job.owner" in warnings())


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("objects", "lacks"),
    [({}, "the state machine 'shop'"), ({"shop": Shop}, "Shop2.bonus()"), ({"shop": Shop2}, "")],
)
def test_a_preview_and_then_health_name_what_a_new_learner_lacks(start, short_dir, objects, lacks):
    cluster, address = start(objects={"shop": Shop2}), f"127.0.0.1:{free_port()}"
    voter, own = cluster.node(1), {name: make() for name, make in objects.items()}
    options = {"listen": address, "data_dir": short_dir / "2", "fsync": "unsafe-never"}
    with raftd.BlockingNode(
        2, join=[cluster.peers[1]], objects=own, state_machine="log", **options
    ):

        def is_previewed():
            preview = voter.client.member_add_learner(2, address, dry_run=True)
            warnings = [text for text in preview.warnings if "lacks" in text or "code" in text]
            return preview.started and warnings == [expected] * bool(lacks)

        expected = f"node 2 lacks {lacks}: calls that need it are refused while it is a member"
        wait_for("the preview", is_previewed)
        assert missing_code(voter) == []
        if not objects:
            voter.client.member_add_learner(2, address)
            wait_for("health", lambda: lacks in "".join(missing_code(voter)))
        else:
            added = run_ctl("-s", str(cluster.socket(1)), "member", "add", "2", address, "--yes")
            assert added.out.count(expected) == bool(lacks)


@pytest.mark.parametrize("objects", [{"shop": Shop}, {}])
def test_a_preview_says_that_it_has_not_seen_the_code_of_a_new_node(short_dir, objects):
    own, address = {name: make() for name, make in objects.items()}, f"127.0.0.1:{free_port()}"
    options = {"data_dir": short_dir / "1", "fsync": "unsafe-never", "state_machine": "log"}
    with raftd.BlockingNode(1, {1: f"127.0.0.1:{free_port()}"}, objects=own, **options) as node:
        node.ready()
        for change in (node.client.member_add_learner, node.client.member_add):
            warnings = "".join(change(2, address, dry_run=True).warnings)
            assert ("the code of node 2 was not checked" in warnings) == bool(objects)
            assert "the code of node 1" not in warnings
        warnings = "".join(node.client.member_add_learner(2, address).warnings)
        assert ("the code of node 2 was not checked" in warnings) == bool(objects)


def test_a_hook_that_fails_is_blamed_on_the_node_that_has_run_it(start):
    raftd.storable(complex, encode=str, decode=complex)
    cluster = start(raftd.ReplicatedSet, 3)
    cluster[1].add(1j)
    cluster.sync()
    command = ObjectCall(raftd.ReplicatedSet.add._raftd_spec, "", [2j], {}).command()
    check = cluster[2]._raftd.state.link.access.running().versions.checks.check
    error = check("", command.replace(b"2j", b"two"))
    assert error.details["members"] == "2"
    assert error.message.startswith("the code of node 2 lacks a decode= of complex")


def test_keys_are_corrected_if_a_member_has_delayed_the_first_schemas(start, monkeypatch):
    job = declare(("retries", int, 3))
    cluster = start(raftd.ReplicatedSet, max_cluster_version=3)
    cluster[1].add(job(3))
    cluster.stop(1)
    job = declare(("retries", int, 5))
    with monkeypatch.context() as patch:
        patch.setattr(MemberCode, "due", lambda *_: None)  # As while a member lacks the object.
        cluster.restart(1, max_cluster_version=4)
        cluster.wait_for(lambda: cluster[1]._raftd.state.machine.cluster_version == 4)
        cluster.restart(1, max_cluster_version=4)
        cluster.node(1).ready()
        assert job(3) not in cluster[1]
    member = cluster[1]._raftd.state.link.access.running()
    member.loop.call_soon_threadsafe(member.versions._propose_due)
    cluster.wait_for(lambda: job(3) in cluster[1])


def test_so_are_they_if_it_has_delayed_a_later_schema(start, monkeypatch):
    raftd.storable(complex, encode=str, decode=complex)
    cluster = start(raftd.ReplicatedSet)
    cluster.node(1).ready()
    with monkeypatch.context() as patch:
        patch.setattr(MemberCode, "due", lambda *_: None)
        for default in (3, 5):
            cluster.stop(1)
            job = declare(("retries", int, default))
            cluster.restart(1)
            cluster.node(1).ready()
            assert job(3) not in cluster[1]
            if default == 3:
                cluster[1].add(job(3))
    member = cluster[1]._raftd.state.link.access.running()
    member.loop.call_soon_threadsafe(member.versions._propose_due)
    cluster.wait_for(lambda: job(3) in cluster[1])


@pytest.mark.sample(1)
@pytest.mark.parametrize("name", ["Task", "Extra"])
def test_the_classes_of_a_new_node_are_recorded_only_once_it_has_the_data(start, short_dir, name):
    job = declare(("retries", int, 3))
    jobs, address = raftd.ReplicatedSet(), f"127.0.0.1:{free_port()}"
    cluster = start(objects={"jobs": lambda: jobs})
    voter = cluster.node(1)
    jobs.add(job(4))
    if name == "Task":  # An undeclared rename.
        classes.BY_NAME.clear()
    raftd.storable(dataclasses.make_dataclass(name, [("retries", int, 3)], frozen=True))
    options = {"listen": address, "data_dir": short_dir / "2", "fsync": "unsafe-never"}
    own = {"jobs": raftd.ReplicatedSet()}
    new = raftd.BlockingNode(
        2, join=[cluster.peers[1]], objects=own, state_machine="log", **options
    )
    with contextlib.suppress(raftd.CannotApply), new:
        voter.client.member_add_learner(2, address)
        if name == "Task":
            wait_for("the refusal", lambda: "name='Job'" in str(new.failure))
        else:
            new.ready()
            wait_for("the schema", lambda: name in jobs._raftd.state.schemas)
    voter.read_barrier()
    assert ("Task" in jobs._raftd.state.schemas, "Job" in jobs._raftd.state.schemas) == (
        False,
        True,
    )
