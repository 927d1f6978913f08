"""The commands that lead through a recovery can be pasted into a shell."""

import re
import shlex
from fnmatch import fnmatch

from raftwire.errors import SORT_OUT
from tests.daemon.soundness.incident import Incident
from tests.harness.ctl import raftctl, run_ctl


def test_a_second_plan_does_not_take_the_first_for_a_report():
    report, plan = re.findall(r"--out (\S+)`", SORT_OUT)
    (pattern,) = re.findall(r"recover plan (\S+)", SORT_OUT)
    assert fnmatch(report, pattern)
    assert not fnmatch(plan, pattern)


def test_a_data_directory_with_a_space_is_quoted(short_dir):
    report, plan = short_dir / "report", short_dir / "plan"
    with Incident(1, suspects=()) as cluster:
        cluster.start()
        cluster.put("key")
        cluster[1].kill()
        data = str(cluster[1].data_dir.rename(cluster.folder / "my data"))
        raftctl("recover", "collect", "--data-dir", data, "--out", report)
        raftctl("recover", "plan", report, "--force", "--out", plan)
        applied = run_ctl("--yes", "recover", "apply", str(plan), "--data-dir", data)
        _, *verify = shlex.split(applied.out.splitlines()[-1])
        assert data in shlex.split(raftctl(*verify)["next"])


def test_a_configuration_file_with_a_space_is_quoted(short_dir):
    file = short_dir / "my node.toml"
    file.write_text("[misspelt]")
    ran = run_ctl("-s", str(short_dir / "socket"), "doctor", "--config", str(file))
    assert f"raftd --config '{file}'" in ran.out
