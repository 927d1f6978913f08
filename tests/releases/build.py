"""Builds a release from git into an environment of its own, with the versions that it locked."""

import fcntl
import io
import os
import re
import subprocess
import sys
import tarfile
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from tests.harness.archives import extract
from tests.releases import ROOT

OTHER_PYTHON = os.environ.get("RELEASE_PYTHON", "")
"""The releases also ran on older versions of Python, so an upgrade may change that too."""

BUILDS = Path(
    os.environ.get("RELEASE_BUILDS", ROOT / ".venv" / "releases"), quote(OTHER_PYTHON, "")
)


def clean_environment():
    """Return variables under which a release finds neither today's code nor any settings."""
    dropped = ("RAFTD_", "RAFTCTL_", "PYTHON")
    return {name: value for name, value in os.environ.items() if not name.startswith(dropped)}


@dataclass(frozen=True)
class Release:
    commit: str

    @property
    def home(self):
        return BUILDS / self.commit

    @property
    def source(self):
        return BUILDS / f"src-{self.commit}"

    def program(self, name):
        return str(self.home / "bin" / name)


def build(commit):
    """Return the release of a commit; it is built unless that was done before."""
    release = Release(commit)
    BUILDS.mkdir(parents=True, exist_ok=True)
    with (BUILDS / f"{commit}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Another worker would clear the environment.
        if not Path(release.program("raftd")).exists():
            _install(release)
    return release


def _install(release):
    commit = release.commit
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        raise RuntimeError(
            f"git does not have commit {commit}: {archive.stderr.decode().strip()}; "
            "a clone with the whole history is needed (git fetch --unshallow)"
        )
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        extract(files, release.source)
    lock = (release.source / "requirements.lock").read_text()
    constraints = release.source / "constraints.txt"
    constraints.write_text("\n".join(re.findall(r"(?m)^(\w.*?==.*?) *\\$", lock)))
    pip = [release.program("python"), "-m", "pip", "-qq", "--disable-pip-version-check"]
    for command in (
        [OTHER_PYTHON or sys.executable, "-m", "venv", "--clear", release.home],
        [*pip, "install", "--constraint", constraints, release.source],
    ):
        subprocess.run(command, env=clean_environment(), check=True)
