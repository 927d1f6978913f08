"""A node's memory is mostly code, so it does not import what it does not use."""

import subprocess
import sys
import tomllib
from pathlib import Path

from raftd.version import __version__
from tests.harness.processes import environment

_UNUSED = {"cryptography", "difflib", "email", "importlib.metadata", "raftd.objects", "zipfile"}


def test_the_version_is_that_of_the_package():
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())
    assert __version__ == project["project"]["version"]


def test_the_daemon_does_not_import_large_modules_that_it_does_not_use():
    program = "import sys, raftd.cli, raftd.check_config, raftd.daemon; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], env=environment(), text=True)
    assert not _UNUSED & set(loaded.split())
