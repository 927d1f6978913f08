"""A class that is renamed without a declaration is refused."""

import pytest

from raftd.objects.apply import recording
from tests.objects.changes import renames
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.renames import deploy, deploy_all

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(8)
@pytest.mark.parametrize("history", renames.HISTORIES)
@pytest.mark.parametrize("shape", renames.SHAPES)
def test_an_undeclared_rename_is_refused(shape, history):
    renames.replace(shape, history)


@pytest.mark.sample(6)
@pytest.mark.parametrize("history", renames.NEWCOMERS)
@pytest.mark.parametrize("what", renames.RETURNS)
def test_a_return_that_cannot_read_its_values_is_refused(what, history):
    renames.bring_back(what, history)


@pytest.mark.sample(6)
@pytest.mark.parametrize("history", renames.NEWCOMERS)
@pytest.mark.parametrize("what", renames.TAKEN)
@pytest.mark.parametrize("is_whole", [False, True])
def test_a_part_cannot_return_while_a_value_has_its_place(what, history, is_whole):
    renames.take_back(what, history, is_whole)


@pytest.mark.sample(4)
@pytest.mark.parametrize("shape", renames.UNCHANGED)
def test_the_removal_of_a_class_can_be_rolled_back(shape):
    renames.undo_removal(shape)


def test_a_class_that_replaces_an_unused_one_is_recorded_from_the_first_member():
    source = "import enum, raftd\nRoot = raftd.ReplicatedSet\nraftd.storable(enum.Enum({!r}, {!r}))"
    cluster = Cluster(source.format("Old", "A"))
    for node in cluster.nodes:
        node.start(Program(source.format("New", "B")), node.checkpoint())
        cluster.prepare(node)
        recorded = node.machine.state.schemas
        assert not recorded["New"].is_retired
        assert recorded["Old"].is_retired == (node is cluster.nodes[-1])


@pytest.mark.parametrize("first", ["", "a: int = 1"])
def test_a_member_without_data_holds_up_no_schema(first):
    def source(fields):
        job = f"@raftd.storable\n@dataclasses.dataclass\nclass Job: {fields}" if fields else ""
        return f"import dataclasses, raftd\nRoot = raftd.ReplicatedSet\n{job}"

    cluster = Cluster(source(first))
    cluster.admit(source("a: int = 1; c: int = 3"))
    for node in cluster.nodes:
        node.start(Program(source("a: int = 1; b: int = 2")), node.checkpoint())
        cluster.prepare(node)
    assert list(node.machine.state.schemas["Job"].parts) == ["a", "b"]


def release(*names, initial="pass", field="a"):
    declared = "".join(
        f"@raftd.storable\n@dataclasses.dataclass\nclass {name}: {field}: int = 1\n"
        for name in names
    )
    return (
        f"import dataclasses, raftd\n{declared}"
        f"class Root(raftd.Replicated):\n def __init__(self): {initial}"
    )


def test_initial_values_wait_for_all_members_if_their_class_may_be_a_renamed_one():
    cluster = Cluster(release("Old"))
    for node in cluster.nodes:
        state = deploy(cluster, node, release("New", initial="self.added = New()", field="b"))
        is_last = node is cluster.nodes[-1]
        assert state.schemas["New"].is_replacement != is_last
        assert state.unstored == (set() if is_last else {"added"})


def test_a_class_that_is_added_beside_the_others_is_no_replacement():
    cluster = Cluster(release("Old"))
    state = deploy(cluster, cluster.nodes[0], release("Old", "New", initial="self.added = New()"))
    assert (state.schemas["New"].is_replacement, state.unstored) == (False, set())


def test_a_release_that_replaces_an_unused_class_can_be_rolled_back():
    cluster = Cluster(release("Old"))
    for node in cluster.nodes[:2]:
        deploy(cluster, node, release("New", initial="self.added = New()", field="b"))
    for node in cluster.nodes[:2]:
        schemas = deploy(cluster, node, release("Old")).schemas
    assert (schemas["New"].is_retired, schemas["New"].is_replacement) == (True, False)


def test_members_that_began_with_different_classes_start_again():
    cluster = Cluster(release("Web"))
    node = cluster.nodes[-1]
    renames.start_on_older_data(cluster, release("Worker"))
    assert deploy(cluster, node, release("Worker")).schemas["Worker"].is_replacement


def test_a_field_that_returns_is_checked_until_all_members_have_it():
    cluster = Cluster(release("Job"))
    for node in cluster.nodes:
        deploy(cluster, node, release("Job").replace("a: int = 1", "pass"))
    for node in cluster.nodes:
        schema = deploy(cluster, node, release("Job")).schemas["Job"]
        assert not schema.parts["a"].is_retired
        assert schema.returned == (set() if node is cluster.nodes[-1] else {"a"})


@pytest.mark.parametrize("fields", ["b: int = 1", "a: int = 1; b: int = 1"])
def test_the_name_of_a_class_without_values_can_be_used_again(fields):
    cluster = Cluster(release("Job"))
    for node in cluster.nodes:
        deploy(cluster, node, release())
    source = release("Job", initial="self.added = Job(b=5)").replace("a: int = 1", fields)
    for node in cluster.nodes:
        state, is_last = deploy(cluster, node, source), node is cluster.nodes[-1]
        assert state.schemas["Job"].is_retired != is_last
        assert state.unstored == (set() if is_last else {"added"})


def test_a_class_that_all_members_have_is_no_replacement():
    cluster = Cluster(release("Web"))
    renames.start_on_older_data(cluster, release("Worker"))
    for node, own in zip(cluster.nodes, ["Web", "Web", "Worker"], strict=True):
        state = deploy(cluster, node, release(own) + "\n" + release("Job", field="b"))
    assert not state.schemas["Job"].is_replacement


def test_a_class_that_once_lost_a_field_returns_once_all_members_have_it():
    cluster = Cluster(release("Job", field="gone: int = 0; a"))
    deploy_all(cluster, release("Job"))
    deploy_all(cluster, release())
    state = deploy(cluster, cluster.nodes[0], release("Job", initial="self.added = Job(5)"))
    assert (state.schemas["Job"].is_retired, state.unstored) == (True, {"added"})
    deploy_all(cluster, release("Job", initial="self.added = Job(5)"))
    assert [node.root.added.a for node in cluster.nodes] == [5, 5, 5]


@pytest.mark.parametrize("between", ["Job", "Other"])
def test_a_change_that_passes_the_check_of_its_size_is_recorded(between):
    source = release("Job", field="a_field_with_a_long_name: int = 0; a")
    cluster = Cluster(source)
    deploy_all(cluster, release(between))
    node = cluster.nodes[0]
    node.start(Program(source), node.checkpoint())
    state, members = node.machine.state, [each.announced for each in cluster.nodes]
    limit = next(size for size in range(1000) if not recording.outgrown(state, size))
    assert recording.next_command(state, members, limit)
    assert not recording.next_command(state, members, limit - 1)


@pytest.mark.parametrize("shape", ["an open model", "a dataclass that has lost its fields"])
def test_a_member_that_missed_a_return_lets_no_rename_in(shape):
    releases = [renames._SOURCE.format(each) for each in renames.SHAPES[shape]]
    cluster, renamed = Cluster(releases[0]), releases[-1].replace("NAME", "New")
    cluster.call(cluster.nodes[0], "make")
    for source in *releases[1:], renames._SOURCE.format(""):
        deploy_all(cluster, source)
    for node in cluster.nodes[:2]:
        deploy(cluster, node, releases[-1])
    renames.start_on_older_data(cluster, renamed)
    with pytest.raises(Refused, match="NAME is gone"):
        deploy(cluster, cluster.nodes[0], renamed)
