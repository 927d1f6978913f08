"""Measures rows of the table beside an earlier release, in alternating pairs of runs.

The ratio to etcd depends on the machine, so two tables cannot show whether raftd has become slower.
Each release uses its own nodes, raftwire and pinned packages. RELEASE_PYTHON in the environment
names another interpreter for the earlier one.
"""

import argparse
import sys
from contextlib import ExitStack

from tests.bench import certificates
from tests.bench.cluster import Cluster
from tests.bench.load import Load
from tests.bench.machine import scratch
from tests.bench.rows import GROWN, ROWS, System, median_interval
from tests.releases.build import build

_ROWS = {row.name: row for row in ROWS if row.cluster != "large"}
_FIGURES = {"rate": "rate", "nodes_us": "CPU of the nodes", "client_us": "CPU of the client"}


def _start(stack, folder, kind, python):
    tls = certificates.make(folder / "certificates") if kind == "tls" else None
    nodes = stack.enter_context(Cluster(folder / "raftd", certificates=tls, python=python))
    system = System(nodes, None if tls else Load(), "raftwire")
    system.grow(GROWN)
    return system


def _compare(today, earlier, row, options):
    pairs = []
    for number in range(options.pairs):
        order = (today, earlier) if number % 2 else (earlier, today)
        pairs.append({system: system.measure(row, options.seconds) for system in order})
    for key, title in _FIGURES.items():
        low, median, high = median_interval([one[today][key] / one[earlier][key] for one in pairs])
        yield f"{title} {median:.2f} x ({low:.2f}-{high:.2f})"


def main():
    parser = argparse.ArgumentParser("python -m tests.bench.rows_release", description=__doc__)
    parser.add_argument("commit", help="the release, which is built from git")
    parser.add_argument("rows", nargs="+", choices=_ROWS, metavar="ROW", help="such as tcp-get")
    parser.add_argument("--pairs", type=int, default=21)
    parser.add_argument("--seconds", type=float, default=0.7, help="of each run")
    options = parser.parse_args()
    release = build(options.commit)
    source = release.source
    python = ["env", "-C", str(source), f"PYTHONPATH={source}:{source}/common"]
    python.append(release.program("python"))
    rows = [_ROWS[name] for name in options.rows]
    for kind in dict.fromkeys(row.cluster for row in rows):
        with scratch() as folder, ExitStack() as stack:
            today = _start(stack, folder / "today", kind, [sys.executable])
            earlier = _start(stack, folder / "earlier", kind, python)
            for row in rows:
                if row.cluster == kind:
                    found = ", ".join(_compare(today, earlier, row, options))
                    print(f"{row.title}: {found}", flush=True)


if __name__ == "__main__":
    main()
