"""The wheel: its content, and the programs after an installation."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

from tests.repo.tree import PACKAGES, ROOT, project_files


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    result = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert result.returncode == 0, f"{command}\n{result.stdout}\n{result.stderr}"
    return result.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", directory)
    (built,) = directory.glob("*.whl")
    return built


@pytest.fixture(scope="module")
def names(wheel: Path) -> set[str]:
    with zipfile.ZipFile(wheel) as archive:
        return set(archive.namelist())


def test_the_wheel_is_pure_python(wheel: Path) -> None:
    assert wheel.name.startswith("raftd-")
    assert wheel.name.endswith("-py3-none-any.whl")


def test_the_wheel_has_every_module(names: set[str]) -> None:
    for path in project_files():
        relative = path.relative_to(ROOT)
        if relative.parts[0] == "common":
            relative = relative.relative_to("common")
        if relative.parts[0] in PACKAGES:
            assert str(relative) in names, f"{relative} is not in the wheel"


def test_the_wheel_has_no_other_packages(names: set[str]) -> None:
    tops = {name.split("/")[0] for name in names}
    assert {top for top in tops if not top.endswith((".dist-info", ".data"))} == set(PACKAGES)
    assert not [name for name in names if "__pycache__" in name]


def test_the_wheel_has_types_and_license(names: set[str]) -> None:
    assert {"raft/py.typed", "raftd/py.typed", "raftwire/py.typed"} <= names
    assert any(name.endswith("/licenses/LICENSE") for name in names)


def test_the_wheel_has_the_manual_and_the_completions(names: set[str]) -> None:
    shared = {name.partition(".data/data/share/")[2] for name in names}
    manual = ROOT / "man"
    expected = {f"man/man{page.name[-1]}/{page.name}" for page in manual.glob("*.[1-8]")}
    for pattern in ("*.md", "examples/*.py", "images/*"):
        expected |= {f"doc/raftd/{path.relative_to(manual)}" for path in manual.glob(pattern)}
    assert expected - shared == set(), "add them to shared-data in pyproject.toml"
    completions = [name for name in shared if name.startswith(("bash-", "fish/", "zsh/"))]
    assert len(completions) == len(list((ROOT / "completions").iterdir()))


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the wheel into a new environment, which shares the dependencies of the tests."""
    home = tmp_path_factory.mktemp("venv")
    run(sys.executable, "-m", "venv", "--without-pip", home)
    python = home / "bin" / "python"
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", python)
    run(*pip, "install", "--quiet", "--no-index", "--no-deps", wheel)
    site = Path(run(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip())
    # The .pth files in this folder are not used, so this source tree is not importable.
    (site / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return home


def test_the_installed_packages_can_be_imported(installed: Path, tmp_path: Path) -> None:
    where = run(
        installed / "bin" / "python",
        "-c",
        "import raft, raftwire, raftwire.client, raftctl.cli, raftd;"
        "print(raft.__file__, raftwire.__file__, raftd.__file__, sep='\\n')",
        cwd=tmp_path,
    )
    assert all(line.startswith(str(installed)) for line in where.splitlines())


@pytest.mark.parametrize("command", ["raftd", "raftctl"])
def test_installed_commands_start(installed: Path, tmp_path: Path, command: str) -> None:
    assert run(installed / "bin" / command, "--version", cwd=tmp_path).strip()
    assert "Usage" in run(installed / "bin" / command, "--help", cwd=tmp_path)
