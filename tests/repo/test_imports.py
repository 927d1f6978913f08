"""The modules that an import loads, and the time that raftctl needs to start."""

from __future__ import annotations

import json
import os
import resource
import subprocess
import sys

import pytest

from tests.repo.tree import ROOT

FOREIGN_TO_THE_LIBRARY = {"click", "rocksdict", "asyncio", "rich", "uvloop"}
FOREIGN_TO_THE_CLIENT = {"asyncio", "rocksdict", "rich", "raftd", "raft"}

#: raftctl should start within 120 ms. The time depends on the machine and its load; the number of
#: loaded modules does not, and most of the time is spent on loading them.
MODULES_MAX = 175
#: Limit of CPU time, with all sources to compile. It detects slow imports.
START_CPU_S = 1.0


def loaded_by(statement: str) -> set[str]:
    """Return the modules that a fresh interpreter has loaded after a statement."""
    code = f"import sys\n{statement}\nimport json\nprint(json.dumps(sorted(sys.modules)))"
    environment = {**os.environ, "PYTHONPATH": f"{ROOT / 'common'}{os.pathsep}{ROOT}"}
    result = subprocess.run(
        [sys.executable, "-c", code],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        cwd="/",
        env=environment,
    )
    assert result.returncode == 0, result.stderr
    return set(json.loads(result.stdout))


@pytest.mark.parametrize(
    ("statement", "foreign"),
    [
        ("import raft", FOREIGN_TO_THE_LIBRARY | {"raftwire", "raftd", "raftctl"}),
        ("import raftctl.cli", FOREIGN_TO_THE_CLIENT),
        ("import raftwire.client", FOREIGN_TO_THE_CLIENT | {"click"}),
        ("import raftwire.aio", FOREIGN_TO_THE_CLIENT - {"asyncio"}),
        ("import raftd", FOREIGN_TO_THE_LIBRARY | {"raft", "raftwire", "httptools"}),
        (
            "from raftd import Node",
            {"click", "rich", "uvloop", "httptools", "raftd.web", "raftd.daemon"},
        ),
        ("import raftwire", FOREIGN_TO_THE_CLIENT | {"google.protobuf", "socket"}),
    ],
)
def test_imports_do_not_load_unrelated_packages(statement: str, foreign: set[str]) -> None:
    assert loaded_by(statement) & foreign == set()


def test_public_names_of_raftwire_load_on_first_use() -> None:
    import raftwire

    for name in raftwire.__all__:
        assert getattr(raftwire, name).__name__ == name
        assert name in dir(raftwire)
    with pytest.raises(AttributeError, match="has no attribute 'Nonsense'"):
        _ = raftwire.Nonsense


def test_raftctl_starts_fast() -> None:
    took = []
    loaded: set[str] = set()
    for _ in range(3):
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        loaded = loaded_by("import raftctl.commands.status")
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        took.append(after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)
    assert len(loaded) <= MODULES_MAX
    assert min(took) < START_CPU_S
