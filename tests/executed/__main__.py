"""Record what campaigns execute, and print it by folder.

python -m tests.executed record simulator make sim SEEDS=500
python -m tests.executed record torture make torture MINUTES=8
python -m tests.executed table

Commands that are recorded under one name, on one commit, add up.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import sysconfig
from collections import Counter, defaultdict
from collections.abc import Sequence
from pathlib import Path

from tests.executed import recorder
from tests.executed.statements import count
from tests.repo.tree import PACKAGES, ROOT, Module, modules, within
from tests.simulation.campaign import git_commit

_VARIABLE = "EXECUTED_LINES"
_PRODUCT = tuple(f"{ROOT / folder}/" for folder in ("common", "raftd", "raftctl"))


def record(path: Path, command: Sequence[str]) -> int:
    """Run a command, and append to ``path`` what its Python processes execute of the product."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    # The harnesses set PYTHONPATH themselves, so only a .pth file reaches every process.
    hook = Path(sysconfig.get_path("purelib"), f"executed-{os.getpid()}.pth")
    start = f"__import__('runpy').run_path({recorder.__file__!r})['start']{(str(path), _PRODUCT)!r}"
    # Python may read the file twice, and other commands of this environment read it too.
    once = "not hasattr(sys, '_executed') and not setattr(sys, '_executed', True)"
    wanted = f"os.environ.get({_VARIABLE!r}) == {hook.name!r}"
    hook.write_text(f"import os, sys; {wanted} and {once} and {start}\n", encoding="utf-8")
    try:
        return subprocess.call(command, env=os.environ | {_VARIABLE: hook.name})
    finally:
        hook.unlink()


def read(path: Path) -> dict[Path, set[int]]:
    """Return the recorded lines of each file."""
    lines: dict[Path, set[int]] = defaultdict(set)
    for entry in set(path.read_text(encoding="utf-8").splitlines()):
        file, _, number = entry.rpartition(":")
        lines[Path(file)].add(int(number))
    return lines


def _folder(module: Module) -> str:
    """Return the row of a module: its package, or its folder of raftd."""
    parts = module.path.parent.relative_to(ROOT).parts
    return "raftctl" if parts[0] == "raftctl" else "/".join(parts[:2])


def table(paths: Sequence[Path]) -> str:
    """Return a Markdown table with a column for each recording, and one for all together."""
    columns = {path.stem: [read(path)] for path in paths}
    columns["together"] = [lines for (lines,) in columns.values()]
    totals: Counter[str] = Counter()
    executed: Counter[tuple[str, str]] = Counter()
    for module in modules():
        if within(module.name, *PACKAGES):
            for name, recordings in columns.items():
                lines = set().union(*(recording[module.path] for recording in recordings))
                reached, total = count(module.tree, lines)
                executed[_folder(module), name] += reached
            totals[_folder(module)] += total
    rows = [["Folder", "Statements", *map(str.capitalize, columns)]]
    rows.append(["---", *["---:"] * (len(columns) + 1)])
    for folder, total in sorted(totals.items()):
        if total:
            shares = (f"{100 * executed[folder, name] // total} %" for name in columns)
            rows.append([f"`{folder}`", f"{total:,}", *shares])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def main() -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.executed",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    actions = parser.add_subparsers(dest="action", required=True)
    recording = actions.add_parser("record", help="run a command, and record it under a name")
    recording.add_argument("name")
    recording.add_argument("command", nargs=argparse.REMAINDER)
    actions.add_parser("table", help="print what was recorded on this commit")
    options = parser.parse_args()
    folder = Path(sys.prefix, "executed", git_commit())
    if options.action == "table":
        if not (paths := sorted(folder.glob("*.lines"))):
            parser.error("nothing was recorded on this commit: use record first")
        print(table(paths))
        return 0
    if not options.command:
        parser.error("give the command to record, such as: make sim")
    return record(folder / f"{options.name}.lines", options.command)


if __name__ == "__main__":
    sys.exit(main())
