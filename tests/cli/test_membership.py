"""raftctl member: requests, output and confirmations."""

from __future__ import annotations

import pytest

from raftwire.proto.admin_pb2 import (
    Configuration,
    Error,
    Majority,
    Member,
    MemberChangeRequest,
    MemberListReply,
    MemberStatusReply,
    Response,
)
from tests.cli.conftest import Ctl
from tests.cli.fake import FakeNode, changed, config, joint

Kind = MemberChangeRequest


def sent(node: FakeNode) -> list[MemberChangeRequest]:
    return [r.member_change for r in node.requests if r.WhichOneof("body") == "member_change"]


def test_begin_as_the_manual_writes_it(node: FakeNode, ctl: Ctl) -> None:
    node.answer("member_change", changed(joint(), phase="joint", warnings=["the leader leaves"]))
    ran = ctl("member", "begin", "--voters", "1,3", "--learners", "4,5,6")
    assert ran.code == 0
    assert ran.out == (
        "voters        1,2,3 -> 1,3\n"
        "learners      - -> 4,5,6\n"
        "leaving       2\n"
        "old majority  2 of 3, 3 reachable, tolerates 1 failure\n"
        "new majority  2 of 2, 2 reachable, tolerates 0 failures!\n"
        "warning: the leader leaves\n"
        "JOINT at index 981: joint voters 1,3 with 1,2,3 learners 4,5,6\n"
        "run: raftctl member finalize (or: raftctl member abort)\n"
    )
    looked, begun = sent(node)
    assert (looked.dry_run, begun.dry_run) == (True, False)
    assert begun.kind == Kind.BEGIN
    assert (list(begun.voters), list(begun.learners)) == ([1, 3], [4, 5, 6])
    assert not begun.auto_finalize


@pytest.mark.parametrize(
    ("args", "request_"),
    [
        (
            "begin --voters 1,3 --addr 4=h:7004,5=[fd00::5]:7005 --successor 3 --auto-finalize "
            "--expect-config 980 --unsafe",
            Kind(kind=Kind.BEGIN, voters=[1, 3], addrs={4: "h:7004", 5: "[fd00::5]:7005"},
                 successor=3, auto_finalize=True, expect_config=980, unsafe=True),
        ),
        ("finalize --wait", Kind(kind=Kind.FINALIZE, wait=True, expect_config=980)),
        ("abort --campaign", Kind(kind=Kind.ABORT, campaign=True)),
        ("add 4 h:7004", Kind(kind=Kind.ADD, id=4, addr="h:7004", wait=True)),
        ("add 4 --no-wait", Kind(kind=Kind.ADD, id=4)),
        ("add 4 h:7004 --voter", Kind(kind=Kind.ADD_VOTER, id=4, addr="h:7004", unsafe=True,
                                      wait=True)),
        ("add-learner 4 h:7004", Kind(kind=Kind.ADD_LEARNER, id=4, addr="h:7004")),
        ("promote 4", Kind(kind=Kind.PROMOTE, id=4)),
        ("demote 3", Kind(kind=Kind.DEMOTE, id=3)),
        ("remove 3", Kind(kind=Kind.REMOVE, id=3)),
        ("replace 3 4=h:7004", Kind(kind=Kind.REPLACE, id=3, new_id=4, addr="h:7004")),
        ("set-addr 3 h:7009", Kind(kind=Kind.SET_ADDR, id=3, addr="h:7009")),
    ],
)  # fmt: skip
def test_requests(node: FakeNode, ctl: Ctl, args: str, request_: MemberChangeRequest) -> None:
    node.answer("member_change", changed(config(1, 2, 3, index=981)))
    ran = ctl("member", *args.split(), "--json", "--yes")
    assert ran.code == 0, ran.out
    assert sent(node)[-1] == request_


@pytest.mark.parametrize(
    ("args", "after", "words"),
    [
        ("remove 3", config(1, 2), "Node 3 leaves the cluster permanently; its id"),
        ("replace 3 4", config(1, 2, 4), "Node 3 leaves the cluster permanently; its id"),
    ],
)
def test_members_that_leave_are_named_and_confirmed(
    node: FakeNode, ctl: Ctl, args: str, after: Configuration, words: str
) -> None:
    node.answer("member_change", changed(after))
    ran = ctl("member", *args.split())
    assert (ran.code, words in ran.err) == (2, True), ran.err
    assert [request.dry_run for request in sent(node)] == [True]
    assert ctl("member", *args.split(), "--yes").code == 0


def test_change_in_a_script_names_the_members_that_leave(node: FakeNode, ctl: Ctl) -> None:
    node.answer("member_change", changed(config(1)))
    ran = ctl("member", "change", "--voters", "1")
    assert ran.code == 0
    assert "warning: nodes 2,3 leave the cluster permanently" in ran.err
    assert [request.dry_run for request in sent(node)] == [True, False]


def test_a_dry_run_and_a_change_without_effect(node: FakeNode, ctl: Ctl) -> None:
    node.answer("member_change", changed(config(1, 2), dry_run=True))
    assert "dry run: nothing was changed" in ctl("member", "remove", "3", "--dry-run").out
    assert len(sent(node)) == 1
    node.answer("member_change", changed(config(1, 2, 3), unchanged=True))
    assert "nothing to do: voters 1,2,3" in ctl("member", "promote", "3").out


def test_a_refused_change_has_exit_code_4(node: FakeNode, ctl: Ctl) -> None:
    error = Error(code="UNSAFE_RECONFIG", message="1 of 2 voters reachable", outcome="NOT_APPLIED")
    node.answer("member_change", error)
    assert ctl("member", "begin", "--voters", "1,9").code == 4


def test_add_prints_how_the_new_node_is_started(node: FakeNode, ctl: Ctl) -> None:
    addrs = {1: "h:7001", 2: "h:7002", 4: "h:7004"}
    node.answer("member_change", changed(config(1, 2, 3, index=981), addrs=addrs))
    line = "raftd --id 4 --listen h:7004 --join h:7001,h:7002"
    assert line in ctl("member", "add", "4", "--no-wait").err
    assert ctl("member", "add", "4", "--no-wait", "--json").data["start"] == line


def test_list_and_status(node: FakeNode, ctl: Ctl) -> None:
    members = [
        Member(id=1, addr="h:1", role="voter", leader=True, reachable=True),
        Member(id=2, addr="h:2", role="outgoing", error="refused"),
    ]
    node.answer(
        "member_list", Response(member_list=MemberListReply(members=members, config=joint()))
    )
    text = ctl("member", "list").out
    assert "outgoing" in text
    assert "refused" in text
    assert [m["id"] for m in ctl("member", "list", "--json").data["members"]] == [1, 2]
    reply = MemberStatusReply(
        phase="joint",
        since_ms=4000,
        config=joint(),
        majorities=[
            Majority(name="incoming", voters=[1, 3], needed=2, acked=[1], missing=[3]),
            Majority(
                name="outgoing",
                voters=[1, 2, 3],
                needed=2,
                acked=[1, 2],
                missing=[3],
                satisfied=True,
            ),
        ],
        advice="raftctl member finalize",
    )
    node.answer("member_status", Response(member_status=reply))
    text = ctl("member", "status").out
    assert text.startswith("JOINT for 4.0s")
    assert "next: raftctl member finalize" in text
    data = ctl("member", "status", "--json").data
    assert data["majorities"][0]["missing"] == [3]


@pytest.mark.parametrize(("options", "warns"), [([], False), (["--auto-finalize"], True)])
def test_begin_warns_of_leaving_members_if_it_finalizes(
    node: FakeNode, ctl: Ctl, options: list[str], warns: bool
) -> None:
    node.answer("member_change", changed(config(1, 3, index=981)))
    ran = ctl("member", "begin", "--voters", "1,3", *options)
    assert ran.code == 0
    assert ("node 2 leaves the cluster permanently" in ran.err) == warns
    assert ("DONE at index" in ran.out) == warns
