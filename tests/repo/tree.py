"""The files of the project, and the imports of its modules."""

from __future__ import annotations

import ast
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("raft", "raftwire", "raftd", "raftctl")


class Import(NamedTuple):
    """An imported name, with its absolute module."""

    module: str
    line: int
    #: At module level, so that importing the module executes it.
    at_import: bool


class Module(NamedTuple):
    """A Python file."""

    #: Dotted, as imported: ``raft.core``, ``tests.harness.disk``.
    name: str
    path: Path
    source: str

    @property
    def tree(self) -> ast.Module:
        """Its syntax tree."""
        return _parse(self.source)

    @property
    def label(self) -> str:
        """The path of the file in the project."""
        return str(self.path.relative_to(ROOT))


@cache
def _parse(source: str) -> ast.Module:
    return ast.parse(source)


@cache
def project_files() -> tuple[Path, ...]:
    """Return the files of the project: tracked ones, and new ones that are not ignored.

    Outside a clone, as in an unpacked archive, all files are returned except hidden ones.
    """
    git = ["git", "-C", str(ROOT), "ls-files", "--cached", "--others", "--exclude-standard", "-z"]
    try:
        listed = subprocess.run(git, capture_output=True, check=True, timeout=30).stdout
        names = [name for name in listed.decode().split("\0") if name]
    except OSError, subprocess.CalledProcessError:
        names = [
            str(path.relative_to(ROOT))
            for path in ROOT.rglob("*")
            if not any(part.startswith(".") or part == "__pycache__" for part in path.parts)
        ]
    return tuple(path for name in sorted(names) if (path := ROOT / name).is_file())


def generated(path: Path) -> bool:
    """Return whether a file is generated code."""
    return path.name.endswith(("_pb2.py", "_pb2.pyi"))


@cache
def modules() -> tuple[Module, ...]:
    """Return the project's Python modules, without generated ones."""
    found = []
    for path in project_files():
        if path.suffix != ".py" or generated(path):
            continue
        parts = list(path.relative_to(ROOT).with_suffix("").parts)
        if parts[0] == "common":
            parts = parts[1:]
        if parts[-1] == "__init__":
            parts.pop()
        found.append(Module(".".join(parts), path, path.read_text()))
    return tuple(found)


@cache
def imports(module: Module) -> tuple[Import, ...]:
    """Return all imports of a module, including those in functions and for types only."""
    return tuple(_imports(module))


def _imports(module: Module) -> Iterator[Import]:
    package = module.name if module.path.name == "__init__.py" else module.name.rpartition(".")[0]
    stack: list[tuple[ast.AST, bool]] = [(module.tree, True)]
    while stack:
        node, at_import = stack.pop()
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield Import(alias.name, node.lineno, at_import)
        elif isinstance(node, ast.ImportFrom):
            base = node.module or ""
            if node.level:
                above = package.split(".")[: len(package.split(".")) - node.level + 1]
                base = ".".join([*above, base] if base else above)
            for alias in node.names:
                yield Import(f"{base}.{alias.name}", node.lineno, at_import)
        inside = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        types_only = isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test)
        for child in ast.iter_child_nodes(node):
            if not isinstance(child, ast.expr):  # Most of a tree, and never an import.
                stack.append((child, at_import and not inside and not types_only))


def within(name: str, *packages: str) -> bool:
    """Return whether a dotted name is one of ``packages`` or inside one."""
    return any(name == package or name.startswith(package + ".") for package in packages)
