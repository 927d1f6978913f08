"""`python -m tests.bench`: measures raftd, beside etcd in the same minutes where it is installed.

Ratios are what counts: other work on the machine, its disk and its clock move all figures.
"""

from __future__ import annotations

import argparse
import json
import math
import shutil
import statistics
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from tests.bench import certificates, etcd, faults, leases, objects, report
from tests.bench.cluster import Cluster
from tests.bench.load import Load
from tests.bench.machine import BenchError, scratch
from tests.bench.rows import GROWN, KEYS, MANY_KEYS, ROWS, Row, System, compare

_CLUSTERS: Final = ("plain", "tls", "large")
_SCENARIOS: Final = ("lease-expiry", "objects", "failover", "overload")
_BY_DEFAULT: Final = ("lease-expiry", "objects")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench",
        description="Measure three raftd on this machine, beside etcd where it is installed.",
    )
    names = [row.name for row in ROWS]
    parser.add_argument(
        "what",
        nargs="*",
        metavar="NAME",
        help=f"rows ({', '.join(names)}), table for all of them, or scenarios"
        f" ({', '.join(_SCENARIOS)}); default: table {' '.join(_BY_DEFAULT)}",
    )
    parser.add_argument(
        "--quick", action="store_true", help="a first impression: short runs on young clusters"
    )
    parser.add_argument(
        "--scale", type=float, default=1, help="this part of all keys and clients, for a trial"
    )
    parser.add_argument("--no-etcd", action="store_true", help="raftd alone")
    parser.add_argument("--rounds", type=int, help="runs of each row; default 9")
    parser.add_argument("--seconds", type=float, help="of each run; default 2")
    parser.add_argument("--folder", metavar="DIR", help="on which disk; default: that of /tmp")
    parser.add_argument("--markdown", action="store_true", help="print the table in Markdown")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results there too")
    parser.add_argument(
        "--against",
        type=Path,
        metavar="FILE",
        help="also say which ratios agree with those that an earlier run wrote, within the noise",
    )
    arguments = parser.parse_args()
    if unknown := set(arguments.what) - {"table", *names, *_SCENARIOS}:
        parser.error(f"unknown: {', '.join(sorted(unknown))}")
    if not 0 < arguments.scale <= 1:
        parser.error("--scale is above 0, and at most 1")
    if not arguments.what and arguments.quick:
        arguments.what = [row.name for row in ROWS if row.cluster == "plain"]
    arguments.what = arguments.what or ["table", *_BY_DEFAULT]
    if "table" in arguments.what:
        arguments.what += names
    arguments.rounds = arguments.rounds or (1 if arguments.quick else 9)
    arguments.seconds = arguments.seconds or (1.0 if arguments.quick else 2.0)
    arguments.grown = math.ceil((KEYS if arguments.quick else GROWN) * arguments.scale)
    return arguments


def _say(what: str) -> None:
    if sys.stderr.isatty():
        print(f"\r\033[K{what}", end="", file=sys.stderr, flush=True)


def _print(text: str) -> None:
    _say("")
    print(text, flush=True)


def _start(
    stack: ExitStack, arguments: argparse.Namespace, folder: Path, rows: list[Row]
) -> dict[str, System]:
    """Start the clusters that these rows share, and write their keys."""
    _say("starting the nodes")
    kind = rows[0].cluster
    compiled = kind != "tls"  # The load generators do not speak TLS.
    tls = certificates.make(folder / "certificates") if kind == "tls" else None
    ours = stack.enter_context(Cluster(folder / "raftd", certificates=tls))
    systems = {"raftd": System(ours, Load() if compiled else None, "raftwire")}
    if not arguments.no_etcd:
        theirs = stack.enter_context(etcd.Etcd(folder / "etcd", tls))
        systems["etcd"] = System(theirs, etcd.generator() if compiled else None, "aetcd")
    for name, system in systems.items():
        if kind == "large":
            _say(f"{name}: writing the keys")
            system.fill(math.ceil(MANY_KEYS * arguments.scale))
        _say(f"{name}: the first puts")
        system.grow(arguments.grown, math.ceil(KEYS * arguments.scale))
    return systems


def _table(arguments: argparse.Namespace, folder: Path, results: dict[str, Any]) -> None:
    """Measure the rows, and print each as soon as it is measured."""
    measured = results["rows"]
    _print(report.heading(arguments.markdown))
    for kind in _CLUSTERS:
        rows = [row for row in ROWS if row.cluster == kind and row.name in arguments.what]
        if not rows:
            continue
        with ExitStack() as stack:
            systems = _start(stack, arguments, folder / kind, rows)
            for row in rows:
                scaled = row.scaled(arguments.scale)
                try:
                    found = compare(systems, scaled, arguments.rounds, arguments.seconds, _say)
                except BenchError as error:
                    results["failed"].append(row.name)
                    _print(f"{row.title}: {error}")
                    continue
                measured[row.name] = found
                _print(report.line(report.cells(row, found), arguments.markdown))
        shutil.rmtree(folder / kind)
        for anonymous in (False, True):
            cells = report.memory(measured, kind, anonymous=anonymous)
            _print(report.line(cells, arguments.markdown))
    if not measured:
        raise BenchError("nothing could be measured")
    others = [one["raftd"]["others_cores"] for one in measured.values()]
    _print(f"\n{report.LEGEND}\nOther programs used {statistics.median(others):.2f} cores.")
    if arguments.markdown:
        _print(f"\nFor README.md:\n\n{report.summary(measured)}\n")


def _scenario(name: str, arguments: argparse.Namespace, folder: Path) -> dict[str, Any]:
    if name == "lease-expiry":
        return leases.expiry(folder, arguments.scale, _say)
    if name == "objects":
        return objects.compare(folder, arguments.scale, arguments.rounds, arguments.seconds, _say)
    if name == "failover":
        kills = math.ceil((5 if arguments.quick else 15) * arguments.scale)
        return faults.failover(folder, kills, _say)
    return faults.overload(folder, 5 * arguments.seconds, _say, arguments.grown)


def _run(arguments: argparse.Namespace, folder: Path) -> dict[str, Any]:
    about = report.machine()
    has_rows = any(row.name in arguments.what for row in ROWS)
    arguments.no_etcd = arguments.no_etcd or not has_rows or not etcd.is_installed()
    about["etcd"] = None if arguments.no_etcd else etcd.version()
    _print(
        f"{about['date']}, {about['cores']} cores ({about['cpu']}), Linux {about['kernel']}, "
        f"Python {about['python']}, etcd {about['etcd'] or 'left out'}; three nodes and their "
        "clients on this machine, fsync on\n"
    )
    if arguments.scale < 1:
        _print(f"A trial: keys and clients are {arguments.scale:g} times what the titles say.\n")
    results = {"machine": about, "scale": arguments.scale, "rows": {}, "failed": []}
    if has_rows:
        _table(arguments, folder, results)
    for name in _SCENARIOS:
        if name in arguments.what:
            try:
                results[name] = _scenario(name, arguments, folder / name)
            except BenchError as error:
                results["failed"].append(name)
                _print(f"{name}: {error}")
            for what, value in results.get(name, {}).items():
                _print(f"{name}: {what}: {value}")
    return results


def main() -> int:
    """Run what the command line asks for; the status is 1 if something could not be measured."""
    arguments = _arguments()
    try:
        # Read first: it may be the file that --json writes.
        earlier = json.loads(arguments.against.read_bytes()) if arguments.against else None
    except (OSError, ValueError) as error:
        print(f"bench: {arguments.against} cannot be read: {error}", file=sys.stderr)
        return 2
    try:
        with scratch(arguments.folder) as folder:
            results = _run(arguments, folder)
    except BenchError as error:
        print(f"\nbench: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    if earlier is not None:
        print(f"\n{report.against(results, earlier)}")
    if arguments.json:
        arguments.json.write_text(json.dumps(results, indent=1) + "\n", encoding="utf-8")
    return 1 if results["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
