"""Figure 8 of the Raft paper; figure 7 is in tests/core/conformance/test_log_conflict.py."""

from __future__ import annotations

from tests.harness.builders import a_member
from tests.harness.network import Network


def figure_8() -> Network:
    """State (b): 1 and 2 hold an entry of term 2, 5 one of term 3, at the same index."""
    network = Network(max_size_per_msg=0)
    logs = {1: [2], 2: [2], 3: [], 4: [], 5: [3]}
    for node_id, terms in logs.items():
        network.members[node_id] = a_member(
            node_id, [1, 2, 3, 4, 5], terms=terms, term=3, max_size_per_msg=0
        )
    return network


def test_sec542_figure_8_an_entry_of_an_earlier_term_on_a_majority_is_not_committed() -> None:
    # (c) 1 leads term 4 and replicates its entry of term 2 to a majority, but none of its own.
    network = figure_8()
    network.stop(5)
    network.keep_if(
        lambda m: not any(e.term == 4 for e in m.entries) or network[m.to].last_index < m.index
    )
    network.elect(1)
    network.tick(1, times=2)
    assert network[1].term == 4
    assert [network[i].log() for i in (2, 3, 4)] == [[(2, 2)]] * 3
    assert network[1].committed == 1
    # (d) So 5 can be elected and overwrite the entry.
    network.stop(1)
    network.heal()
    network.start(5)
    network.campaign(5)
    network.elect(5)
    network.tick(2, 3, 4, 5, times=2)
    assert network[3].log()[0] == (2, 3)


def test_sec542_figure_8_with_an_entry_of_its_own_term_on_a_majority_it_is_committed() -> None:
    # (e) An entry of term 4 is on a majority too, so 5 cannot be elected.
    network = figure_8()
    network.stop(5)
    network.elect(1)
    network.tick(1, times=2)
    assert network[1].committed == 3
    network.stop(1)
    network.start(5)
    for _ in range(4):
        network.campaign(5)
        assert not network[5].leads
    assert network[3].log()[0] == (2, 2)
