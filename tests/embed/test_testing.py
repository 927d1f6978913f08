"""raftd.testing itself."""

import subprocess
import sys

import pytest

import raftd
import raftd.testing
from tests.harness.processes import environment


def test_a_partition_holds_through_a_restart_until_it_is_healed(start):
    cluster = start(raftd.ReplicatedCounter, 3)
    cut = cluster.leader()
    cluster[cut].add()
    cluster.sync()
    cluster.partition(cut)
    other = cluster.leader()
    assert other != cut
    assert cluster[other].add() == 2
    cluster.kill(cut)
    with pytest.raises(LookupError, match="does not run"):
        cluster[cut]
    cluster.restart(cut)
    with pytest.raises(raftd.AdminError) as refused:
        cluster[cut].add.options(timeout=0.3)()
    assert refused.value.outcome == "not_applied"
    assert cluster[cut].value < 2
    cluster.heal()
    assert cluster[cut].add() == 3
    directory = cluster.socket(1).parent
    cluster.close()
    assert not directory.exists()


def test_mistakes_are_named(start):
    with pytest.raises(TypeError, match="its own object"):
        raftd.testing.Cluster(raftd.ReplicatedDict())
    cluster = start()
    with pytest.raises(LookupError, match="no member 2"):
        cluster.kill(2)
    with pytest.raises(ValueError, match="two groups"):
        cluster.partition(1, [1])


def test_the_example_of_the_manual_passes_with_the_fixture(tmp_path):
    from tests.repo.tree import ROOT

    for name in ("account.py", "test_account.py"):
        (tmp_path / name).write_text((ROOT / "man/examples" / name).read_text())
    command = [sys.executable, "-m", "pytest", "-q", "-p", "raftd.testing.plugin"]
    env = {**environment(), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, check=False)
    assert b"3 passed" in done.stdout, done.stdout.decode()
