import io
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.harness.archives import extract
from tests.releases import FIRST


@pytest.fixture(scope="session")
def old_source(tmp_path_factory):
    """Return a folder with the packages of release 0.1a, which run on today's dependencies."""
    archive = subprocess.run(
        ["git", "archive", FIRST, "common", "raftd", "raftctl"],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        check=False,
    )
    if archive.returncode:
        pytest.skip("git does not have release 0.1a here (git fetch --unshallow)")
    folder = tmp_path_factory.mktemp(FIRST)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        extract(files, folder)
    return folder
