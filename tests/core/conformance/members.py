"""Shared by the tests of membership: short forms of configurations, and helpers for changes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import pytest

from raft import ConfChangeError, ConfChangeReason, Configuration
from raft.eraftpb import ConfChange, ConfChangeV2, ConfState
from tests.harness.network import Loop, Member, Network


def shape(member: Member) -> str:
    """Return the configuration in short form: (voters | learners), and while joint both of them."""
    prs = member.raft.prs

    def one(configuration: Configuration) -> str:
        voters = " ".join(map(str, sorted(configuration.voters)))
        learners = " ".join(map(str, sorted(configuration.learners)))
        return f"({voters} | {learners})" if learners else f"({voters})"

    if prs.next_configuration is None:
        return one(prs.configuration)
    return f"{one(prs.configuration)}&{one(prs.next_configuration)}"


def shapes(network: Network, ids: Iterable[int] = ()) -> set[str]:
    """Return the configurations of some (default: all) members."""
    return {shape(network[i]) for i in ids or network.members}


JOINT = ConfState(voters=[3, 4, 5], voters_outgoing=[1, 2, 3], begin_index=1, config_index=1)
"""The joint state from {1,2,3} to {3,4,5}."""

Call = Callable[[], object]


def refused(member: Member, change: ConfChange | ConfChangeV2) -> ConfChangeReason:
    """Expect that a leader refuses a change and appends nothing; return its reason."""
    last = member.last_index
    with pytest.raises(ConfChangeError) as caught:
        member.node.propose_conf_change(b"", change)
    assert member.last_index == last
    return caught.value.reason


def change(network: Network, what: ConfChange | ConfChangeV2, at: int = 1) -> None:
    """Propose a change, and wait until every member has applied it."""
    network.propose_change(at, what)
    network.tick(times=2)


def joint_network(loop: Loop = Loop.SIMPLE, **settings: Any) -> Network:
    """Return a cluster held in the joint state from {1,2,3} to {3,4,5}; 4 and 5 never start."""
    network = Network(1, 2, 3, loop=loop, **settings)
    network.elect(1)
    network.propose_members(1, ([3, 4, 5], []), auto_finalize=False)
    network.tick(1)
    assert shapes(network) == {"(1 2 3)&(3 4 5)"}
    return network
