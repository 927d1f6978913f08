"""The script of faults. Each begins on a new cluster whose leader is member 1.

A fault is a generator: it prepares the cluster, yields the members whose addresses the clients get,
and strikes while they run. Its pauses are the lengths of the faults.
"""

import os
import signal
import time

from tests.failover.systems import FOUNDERS, NEWCOMER, kill, stop
from tests.torture.proxy import CUT, between

OUTAGE_SECONDS = 6
"""Longer than the timeout of a call, and shorter than the TTL of a lock."""

_VALUE_BYTES = 100_000
_THIN_KBIT = 12_000


def _fill(system, megabytes):
    for number in range(megabytes * 10**6 // _VALUE_BYTES):
        system.put(f"large/{number}", os.urandom(_VALUE_BYTES))


def _restart(system, member):
    system.start(member)
    system.wait_until_serving(member)


def leader_killed(system):
    yield FOUNDERS
    kill(system, 1)
    time.sleep(OUTAGE_SECONDS)
    _restart(system, 1)


def leader_frozen(system):
    yield FOUNDERS
    system.signal(1, signal.SIGSTOP)
    time.sleep(OUTAGE_SECONDS)
    system.signal(1, signal.SIGCONT)
    system.wait_until_serving(1)


def leader_stopped(system):
    yield FOUNDERS
    stop(system, 1)
    time.sleep(OUTAGE_SECONDS)
    _restart(system, 1)


def rolling_restart(system):
    yield FOUNDERS
    for member in reversed(FOUNDERS):
        stop(system, member)
        _restart(system, member)
        time.sleep(3)


def far_behind(system):
    """A member restarts 24 MB behind, on links of 1.5 MB/s."""
    kill(system, 3)
    _fill(system, 24)
    system.links.thin(between([3], [1, 2]), _THIN_KBIT)
    yield FOUNDERS
    _restart(system, 3)


def cut_off(system):
    """A follower reaches its clients, but no member."""
    yield FOUNDERS
    system.links.rule(between([3], [1, 2]), CUT)
    time.sleep(OUTAGE_SECONDS)
    system.links.heal()
    system.wait_until_serving(3)


def replacement(system):
    """A newcomer copies 3 MB at 1.5 MB/s, and takes the place of a follower."""
    _fill(system, 3)
    system.links.thin(between([NEWCOMER], FOUNDERS), _THIN_KBIT)
    yield (*FOUNDERS, NEWCOMER)
    system.start_newcomer()
    time.sleep(3)  # The operator types the next command.
    system.replace(3)
    system.wait_until_serving(NEWCOMER)
    time.sleep(3)
    stop(system, 3)


FAULTS = {
    fault.__name__.replace("_", "-"): fault
    for fault in (
        leader_killed,
        leader_frozen,
        leader_stopped,
        rolling_restart,
        far_behind,
        cut_off,
        replacement,
    )
}
