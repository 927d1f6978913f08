"""Rules for all files: size, no paths of one machine, pinned requirements."""

from __future__ import annotations

import os
import re
import tomllib

from tests.repo.tree import PACKAGES, ROOT, modules, project_files, within

TEXT = {
    "",
    ".bash",
    ".cfg",
    ".conf",
    ".fish",
    ".ini",
    ".json",
    ".lock",
    ".md",
    ".proto",
    ".py",
    ".pyi",
    ".service",
    ".sh",
    ".toml",
    ".txt",
    ".yaml",
    ".yml",
    ".zsh",
    *(f".{section}" for section in range(1, 9)),
}

#: Assembled here so that this file does not contain them.
HOMES = re.compile(
    "|".join(
        re.escape("/" + head) + tail
        for head, tail in (
            ("root", r"/\S"),
            ("home", r"/\w+/"),
            ("Users", r"/\w+/"),
        )
    )
)


def test_no_module_of_the_product_has_more_than_700_lines() -> None:
    product = [module for module in modules() if within(module.name, *PACKAGES)]
    assert not [module.label for module in product if module.path.read_text().count("\n") > 700]


def test_no_path_of_one_machine() -> None:
    found = []
    for path in project_files():
        if path.suffix not in TEXT or path.stat().st_size > 4 * 1024 * 1024:
            continue
        for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1):
            if HOMES.search(line):
                found.append(f"{path.relative_to(ROOT)}:{number}: {line.strip()[:120]}")
    assert not found, "\n".join(found)


def lock_lines() -> list[str]:
    return (ROOT / "requirements.lock").read_text().splitlines()


def test_the_lock_names_no_host() -> None:
    text = "\n".join(lock_lines())
    assert "://" not in text
    assert not re.search(r"(?m)^\s*(-|--)(i|f|index-url|extra-index-url|find-links|e)\b", text)
    assert " @ " not in text
    assert not re.search(r"\b(localhost|[\w-]+\.(com|org|net|io|internal|local))\b", text)


def test_the_lock_has_a_hash_for_every_requirement() -> None:
    requirements: dict[str, list[str]] = {}
    name = ""
    for line in lock_lines():
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        if not line.startswith((" ", "\t")):
            name = line.rstrip("\\ ")
            requirements[name] = []
        elif "--hash=" in line:
            requirements[name].append(line)
    assert len(requirements) > 20
    for requirement, hashes in requirements.items():
        assert re.match(r"^[A-Za-z0-9._-]+==\S+", requirement), requirement
        assert hashes, f"{requirement} has no hash"
        assert all("--hash=sha256:" in line for line in hashes)


def test_the_lock_has_all_declared_requirements() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    declared = [
        *project["dependencies"],
        *(one for extra in project["optional-dependencies"].values() for one in extra),
    ]

    def normal(requirement: str) -> str:
        name = re.match(r"[A-Za-z0-9._-]+", requirement)
        assert name
        return re.sub(r"[-_.]+", "-", name[0]).lower()

    locked = {normal(line) for line in lock_lines() if re.match(r"[A-Za-z0-9]", line)}
    assert {normal(one) for one in declared} <= locked


def test_scripts_are_executable() -> None:
    for path in project_files():
        if path.suffix in TEXT and path.suffix not in (".md", ".txt"):
            with path.open("rb") as file:
                if file.read(3) == b"#!/":
                    assert os.access(path, os.X_OK), f"{path.relative_to(ROOT)} is not executable"


def test_deployment_pins_the_tested_versions() -> None:
    def versions(path: str) -> dict[str, str]:
        return dict(re.findall(r"^([\w.-]+)==(\S+)", (ROOT / path).read_text(), re.MULTILINE))

    installed = versions("raftd/deploy/requirements.txt")
    assert installed.items() <= versions("requirements.lock").items()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert {re.split(r"[^\w-]", one)[0] for one in project["dependencies"]} <= installed.keys()
