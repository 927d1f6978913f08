"""``raftd --help`` lists each option once, by subject."""

import re

from click.testing import CliRunner

from raftd.cli import main
from raftd.config.options import OPTIONS


def test_the_options_that_start_a_cluster_come_first_and_none_is_missing():
    printed = CliRunner().invoke(main, ["--help"]).output
    groups = re.split(r"(?m)^[A-Z][\w ]+:$", printed)[1:]
    flags = [re.findall(r"(?m)^  (--[\w-]+)", group) for group in groups]
    assert flags[0] == ["--id", "--peers", "--join", "--listen", "--data-dir", "--config"]
    listed = [flag for group in flags for flag in group]
    assert len(listed) == len(set(listed))
    assert set(listed) >= {f"--{option.flag_name}" for option in OPTIONS}
