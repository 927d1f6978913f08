"""Prints constraints for pip that pin each dependency to the lowest version that is declared."""

import re
import sys
import tomllib
from pathlib import Path

PROJECT = Path(__file__).parents[2] / "pyproject.toml"


def main():
    for declared in tomllib.loads(PROJECT.read_text())["project"]["dependencies"]:
        found = re.fullmatch(r"([\w.-]+)[>=]=([\w.]+)[^;]*(;.*)?", declared)
        if found is None:
            sys.exit(f"pyproject.toml: {declared!r} has no lower bound")
        print(f"{found[1]}=={found[2]}{found[3] or ''}")


if __name__ == "__main__":
    main()
