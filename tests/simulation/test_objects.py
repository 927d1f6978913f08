"""A short run of replicated objects in the simulator."""

from tests.simulation.campaign import run_some


def test_objects_equal_plain_python_through_faults_and_snapshots():
    fixed = {"mode": "engine", "objects": True, "voters": 3, "compact_keep": 0, "loss": 0.0}
    fixed |= {"lost_types": {}, "faults": {"crash": 200.0, "compact": 40.0}}
    missing = {"object_call", "object_call_repeated", "snapshot_installed"}
    for seed in range(100):
        total = run_some(seed, 1, 1500, fixed)
        assert not total.failures
        if total.counters["object_call"]:
            missing = {name for name in missing if not total.counters[name]}
        if not missing:
            break
    assert not missing
