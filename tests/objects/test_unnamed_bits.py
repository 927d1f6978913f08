"""A new member of a flag must not take a bit that stored values have without a name."""

from itertools import permutations, product

import pytest

from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from tests.objects.changes import unnamed_bits
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.renames import deploy, deploy_all, start_on_older_data


@pytest.mark.sample(5)
@pytest.mark.parametrize("place", unnamed_bits.PLACES)
@pytest.mark.parametrize(("kind", "members"), unnamed_bits.CHANGES)
def test_a_new_flag_is_safe_or_refused(declared, kind, members, place):
    unnamed_bits.upgrade(kind, members, place)


@pytest.mark.sample(6)
@pytest.mark.parametrize("place", unnamed_bits.PLACES)
@pytest.mark.parametrize(("kind", "members"), unnamed_bits.CHANGES)
@pytest.mark.usefixtures("declared")
def test_an_argument_with_such_a_bit_waits_for_all_members(kind, members, place):
    unnamed_bits.grant_meanwhile(kind, members, place)


def release(flags, field="right: object = None"):
    return f"""
import dataclasses, enum, raftd
Right = raftd.storable(enum.IntFlag("Right", dict({flags}, ALL=0xFF)))
@raftd.storable
@dataclasses.dataclass
class Order: {field}
Root = raftd.ReplicatedDict
"""


def with_number(right):
    call = ObjectCall(MethodSpec(outcome, "set", ""), "", ("a", right), {})
    return call.without_notes().command(utf8=True)


def send_number(cluster, client, right, node):
    """Store a flag as a client of 0.3.0 does that has the classes of one member."""
    client.program.enter()
    command = with_number(right)
    node.program.enter()
    cluster.propose(node, command)


def test_a_newcomer_that_names_a_bit_lets_it_be_cleared_but_not_stored(declared):
    cluster = Cluster(release("READ=1"))
    node = cluster.nodes[0]
    right = node.program.module.Right
    cluster.call(node, "set", "root", right.ALL)
    cluster.admit(release("READ=1, SHARE=2"))
    with pytest.raises(Refused, match=r"Right\.SHARE"):
        cluster.call(node, "set", "other", right.ALL)
    cluster.call(node, "set", "root", right.READ)
    assert cluster.call(node, "pop", "root") == 1


@pytest.mark.parametrize("last", ["Right.ALL", "None"])
def test_the_defaults_of_a_removed_field_keep_their_bits(declared, last):
    cluster = Cluster(release("READ=1", "right: object = Right.ALL"))
    for field in f"right: object = {last}", "pass":
        deploy_all(cluster, release("READ=1", field))
    with pytest.raises(Refused, match=r"the default of Order\.right"):
        deploy_all(cluster, release("READ=1, SHARE=2", "pass"))
    deploy_all(cluster, release("READ=1, SHARE=256", "pass"))


@pytest.mark.parametrize("has_flag", [True, False])
def test_a_bit_in_a_carried_field_waits_for_all_members_too(declared, has_flag):
    cluster = Cluster(release("READ=1"))
    first, _, last = cluster.nodes
    module = first.program.enter()
    cluster.call(first, "set", "a", module.Order(module.Right.ALL))
    source = release("READ=1", "pass")
    source = source if has_flag else source.replace("Right = raftd.storable", "")
    first.start(Program(source), first.checkpoint())
    order = cluster.call(first, "pop", "a")
    last.program.enter()
    last.start(Program(release("READ=1, SHARE=2")), last.checkpoint())
    with pytest.raises(Refused, match=r"Right\.SHARE"):
        cluster.call(first, "set", "b", order)


@pytest.mark.parametrize("rolled_back", [1, 3])
def test_a_number_from_a_former_client_needs_the_names_that_it_gets(declared, rolled_back):
    cluster = Cluster(release("READ=1"))
    deploy_all(cluster, release("READ=1, SHARE=2"))
    for node in cluster.nodes[:rolled_back]:
        deploy(cluster, node, release("READ=1"))

    node = cluster.nodes[-1]
    with pytest.raises(Refused, match=r"Right\.SHARE"):
        send_number(cluster, node, node.program.enter().Right.ALL, node)
    send_number(cluster, node, node.program.enter().Right.READ, node)
    assert len(cluster.running()) == 3


def test_the_defaults_of_a_removed_class_keep_their_bits(declared):
    cluster = Cluster(release("READ=1", "right: object = Right.ALL"))
    deploy_all(cluster, release("READ=1").replace("@raftd.storable", ""))
    with pytest.raises(Refused, match=r"the default of Order\.right"):
        deploy_all(cluster, release("READ=1, SHARE=2").replace("@raftd.storable", ""))


@pytest.mark.parametrize("number", range(unnamed_bits.HISTORIES))
@pytest.mark.sample(1)
def test_a_history_of_flags_and_defaults(declared, number):
    unnamed_bits.wander(number)


def test_a_former_default_keeps_its_bits(declared):
    cluster = Cluster(release("READ=1", "right: object = Right.ALL"))
    deploy_all(cluster, release("READ=1"))
    with pytest.raises(Refused, match=r"the default of Order\.right"):
        deploy_all(cluster, release("READ=1, SHARE=2"))


def test_a_flag_that_gets_its_first_bit_back_is_checked(declared):
    first, second = (release(f"WRITE={bit}").replace("IntFlag", "Flag") for bit in (2, 4))
    cluster = Cluster(first)
    deploy_all(cluster, second)
    cluster.call(node := cluster.nodes[0], "set", "a", node.program.module.Right.ALL)
    with pytest.raises(Refused, match=r"Right\.WRITE now has a bit"):
        deploy_all(cluster, first)


def test_no_default_locks_out_a_flag_that_values_have_by_name(declared):
    source = release("READ=1, SHARE=2").replace("@raftd.storable", "")
    cluster = Cluster(source)
    node = cluster.nodes[0]
    start_on_older_data(cluster, release("READ=1", "right: object = Right.ALL"))
    deploy_all(cluster, source)
    cluster.call(node, "set", "a", node.program.enter().Right.SHARE)
    for each in source.replace("Right = raftd.storable", ""), source:
        deploy_all(cluster, each)
    assert cluster.call(node, "pop", "a").name == "SHARE"


NUMBERINGS = ("READ=1, ADMIN=2", "READ=1, SHARE=2, ADMIN=4", "READ=1, ADMIN=2, SHARE=4")


@pytest.mark.sample(2)
@pytest.mark.parametrize(("first", "second"), list(permutations(NUMBERINGS, 2)))
def test_a_number_from_a_former_client_keeps_its_meaning_or_is_refused(declared, first, second):
    before, after = (release(each).replace("IntFlag", "Flag") for each in (first, second))
    cluster = Cluster(before)
    for upgraded in cluster.nodes:
        deploy(cluster, upgraded, after)
        for client, node in product(cluster.nodes, repeat=2):
            for right in client.program.enter().Right:
                try:
                    send_number(cluster, client, right, node)
                except Refused:
                    assert right.name != "READ"
                else:
                    assert cluster.call(client, "pop", "a").name == right.name


def test_the_refusal_of_a_number_says_what_to_do(declared):
    before, after = (release(each).replace("IntFlag", "Flag") for each in NUMBERINGS[:2])
    cluster = Cluster(before)
    deploy_all(cluster, after)
    node = cluster.nodes[0]
    share = node.program.enter().Right.SHARE
    with pytest.raises(Refused, match=r"Right\.ADMIN = 2.*upgrade raftd in that client"):
        send_number(cluster, node, share, node)
    with pytest.raises(Refused, match=r"Right\.ADMIN = 2"):  # A rollback would replay it as 4.
        send_number(cluster, node, type(share).ADMIN, node)
    cluster.call(node, "set", "a", share)
    assert cluster.call(node, "pop", "a") is share


def test_health_blames_no_member_for_a_number(declared):
    before, after = (release(each).replace("IntFlag", "Flag") for each in NUMBERINGS[:2])
    cluster = Cluster(before)
    first, second, last = cluster.nodes
    deploy(cluster, last, after)
    deploy(cluster, second, before.replace("Right = raftd.storable", ""))
    command = with_number(first.program.enter().Right.ADMIN)
    assert not first.machine._raftd_blocks_caller(command, last.announced)
    assert first.machine._raftd_blocks_caller(command, second.announced)


@pytest.mark.parametrize("case", unnamed_bits.CANARIES)
@pytest.mark.sample(3)
def test_the_defaults_of_a_canary_split_no_members(declared, case):
    unnamed_bits.try_canary(*case)


def test_a_new_default_waits_until_its_bits_have_lost_their_names(declared):
    cluster = Cluster(release("READ=1, SHARE=2").replace("@raftd.storable", ""))
    both = release("READ=1", "right: object = Right.ALL")
    with pytest.raises(Refused, match=r"Order\.right.*Right\.SHARE.*first, with a default"):
        deploy_all(cluster, both)
    for source in both.replace("@raftd.storable", ""), both:
        deploy_all(cluster, source)


def test_health_blames_a_member_that_lacks_the_flag_of_a_number(declared):
    cluster = Cluster(release("READ=1, SHARE=2"))
    first, _, last = cluster.nodes
    deploy(cluster, last, release("READ=1"))
    command = with_number(first.program.enter().Right.SHARE)
    assert "client" not in first.machine.lacks(command, last.announced)
    assert first.machine._raftd_blocks_caller(command, last.announced)
