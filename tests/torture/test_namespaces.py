"""A short torture in network namespaces with failing disks, where those can be had."""

from __future__ import annotations

import pytest

from tests.harness.needs import needs
from tests.torture import outside, spaces
from tests.torture.reshaping import Reshape
from tests.torture.round import Round

pytestmark = [pytest.mark.long, needs(why_not=spaces.missing)]


def test_hosts_of_their_own_with_failing_disks() -> None:
    kinds = [kind for kind in spaces.kinds() if kind.kind in ("disk", "net")]
    tally = Round(7, 10.0, kinds, tell=print, make=spaces.SpaceScene).run()
    for line in tally.lines():
        print(line)
    assert tally.faults.total() > 0, "no fault provably happened"


def test_members_change_under_partial_partitions_and_slow_links() -> None:
    tally = Round(9, 40.0, [Reshape], tell=print, make=spaces.SpaceScene).run()
    assert tally.faults.total() > 0, "no change was tried"


def test_clients_on_another_host_with_dropped_packets() -> None:
    tally = Round(8, 60.0, outside.kinds(), tell=print, make=outside.RemoteScene, jobs=True).run()
    print(*tally.lines(), sep="\n")
    assert tally.faults.total() > 0, "no fault provably happened"
    assert tally.kept_seconds > 60
