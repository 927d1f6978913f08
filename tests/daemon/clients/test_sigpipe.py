"""Command line programs often restore the default action of SIGPIPE, which ends the process."""

import signal

from tests.harness.processes import DEADLINE, running_cluster


def test_a_call_after_a_restart_of_the_node_causes_no_sigpipe():
    signals = []
    with running_cluster(1) as cluster, cluster.client(timeout=DEADLINE) as client:
        client.kv.put("k", "v")
        cluster[1].kill()
        cluster[1].start()
        earlier = signal.signal(signal.SIGPIPE, lambda number, _: signals.append(number))
        try:
            assert client.kv.get("k").value == b"v"
        finally:
            signal.signal(signal.SIGPIPE, earlier)
    assert not signals
