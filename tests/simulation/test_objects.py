"""A short run of replicated objects in the simulator."""

from tests.simulation.campaign import run_some


def test_objects_equal_plain_python_through_faults_and_snapshots():
    faults = {"crash": 300.0, "compact": 100.0}
    total = run_some(0, 4, 1500, {"mode": "engine", "objects": True, "more_faults": faults})
    assert not total.failures
    assert total.counters["object_call"] > 20
    assert total.counters["object_call_repeated"]
    assert total.counters["snapshot_installed"]
