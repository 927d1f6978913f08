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


def test_defaults_and_the_words_of_a_choice_are_shown():
    texts = {param.opts[0]: param.help for param in main.params}
    for option in OPTIONS:
        if option.default not in (None, "", (), {}):
            assert "default: " in texts[f"--{option.flag_name}"].lower()
    assert "[default: 2MiB]" in texts["--max-entry-bytes"]
    assert "[default: true]" in texts["--pre-vote"]
    for flag, words in (("--log-level", "debug info warning error"), ("--loop", "asyncio uvloop")):
        assert all(word in texts[flag] for word in words.split())
