"""raftd.testing itself."""

import subprocess
import sys
from importlib import import_module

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


LOADERS = """
import sys
import raftd.embed

def test_loaders():
    for name in ("raft", "raftwire.client", "raftd.embed", "raftd.member"):
        assert type(sys.modules[name].__loader__).__name__ == "SourceFileLoader", name
    assert "@pytest_ar" in globals(), "the project's own tests are still rewritten"
"""


@pytest.mark.long
def test_pytest_does_not_rewrite_the_modules_of_raftd(tmp_path):
    # pytest goes by the list of files, which an installed wheel has and an editable install lacks.
    info = tmp_path / "site/raftd-0.dist-info"
    info.mkdir(parents=True)
    for name in ("raft", "raftd", "raftwire"):
        (info.parent / name).symlink_to(import_module(name).__path__[0])
    (info / "RECORD").write_text("raft/__init__.py\nraftd/__init__.py\nraftwire/__init__.py\n")
    (info / "METADATA").write_text("Name: raftd\nVersion: 0\n")
    (info / "entry_points.txt").write_text("[pytest11]\nraftd = raftd.testing.plugin\n")
    (tmp_path / "conftest.py").write_text("import raftd.member")
    (tmp_path / "test_loaders.py").write_text(LOADERS)
    env = environment()
    env["PYTHONPATH"] += f":{info.parent}"
    command = [sys.executable, "-m", "pytest", "-q", "test_loaders.py"]
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, check=False)
    assert b"1 passed" in done.stdout, done.stdout.decode()
