"""Prints constraints for pip that pin each dependency to the lowest version that is declared."""

import re
import sys
import tomllib

from tests.releases import ROOT


def main():
    for declared in tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]:
        found = re.match(r"([\w.-]+)[>=]=([\w.]+)", declared)
        if found is None:
            sys.exit(f"pyproject.toml: {declared!r} has no lower bound")
        print(f"{found[1]}=={found[2]}")


if __name__ == "__main__":
    main()
