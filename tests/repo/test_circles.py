"""The modules of the product have no circular imports, not even for types."""

from __future__ import annotations

import pytest

from tests.repo.tree import PACKAGES, imports, modules, within


def graph(package: str) -> dict[str, set[str]]:
    """Return which modules of `package` each of its modules imports."""
    known = {module.name: module for module in modules() if within(module.name, package)}

    def module_of(imported: str) -> str:
        while imported and imported not in known:
            imported = imported.rpartition(".")[0]
        return imported

    return {
        name: {module_of(found.module) for found in imports(module)} - {"", name}
        for name, module in known.items()
    }


def reachable(edges: dict[str, set[str]], start: str) -> set[str]:
    """Return all modules that `start` imports, directly or not."""
    seen: set[str] = set()
    waiting = list(edges[start])
    while waiting:
        name = waiting.pop()
        if name not in seen:
            seen.add(name)
            waiting.extend(edges[name])
    return seen


@pytest.mark.parametrize("package", PACKAGES)
def test_no_circular_imports(package: str) -> None:
    edges = graph(package)
    circular = sorted(name for name in edges if name in reachable(edges, name))
    assert circular == [], "these import each other"
