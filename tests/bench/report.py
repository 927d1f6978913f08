"""The results as a table, and beside those of an earlier run."""

from __future__ import annotations

import datetime
import math
import os
import platform
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from tests.bench.rows import LARGE, ROWS, Row

_NOISE_MOST: Final = 0.5
"""Widest confidence interval, as a part of its ratio, with which two runs can be said to agree."""

_COLUMNS: Final = {
    "": 26,
    "raftd/s": 7,
    "p50, p99 ms": 11,
    "etcd/s": 7,
    "p50, p99 ms ": 11,
    "of etcd's rate": 17,
    "of etcd's p99": 15,
}

LEGEND: Final = """\
Medians of all rounds; raftd's rate and p99 divided by etcd's, the rate with the 95 % confidence
interval of its median."""


_MEMORY_TITLES: Final = {
    "plain": "memory of a node, MB",
    "tls": "TLS: memory, MB",
    "large": "1,000,000 keys: memory, MB",
}

_SUMMARY: Final = {
    "tcp-put": "durable writes per second, 256 at once",
    "tcp-get": "linearizable reads per second, 256 at once",
    "tcp-put-1": "durable writes per second, one after the other",
}


def machine() -> dict[str, Any]:
    """Describe what the figures were measured on."""
    lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    models = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return {
        "date": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        "cpu": models[0] if models else "unknown",
        "cores": len(os.sched_getaffinity(0)),
        "load_average": round(os.getloadavg()[0], 2),
        "kernel": platform.release().partition("-")[0],
        "python": f"{platform.python_version()} ({_build()})",
    }


def _build() -> str:
    """Say how the interpreter was built, which moves its CPU time by up to a quarter."""
    loaded = Path("/proc/self/maps").read_text(encoding="utf-8")
    if sysconfig.get_config_var("Py_ENABLE_SHARED") and "libpython" not in loaded:
        # As on Debian, whose interpreter is built apart from the library that sysconfig describes.
        return "a static build that does not record its optimization"
    flags = " ".join(
        str(sysconfig.get_config_var(name)) for name in ("CONFIG_ARGS", "PY_CORE_CFLAGS")
    )
    is_guided = "--enable-optimizations" in flags or "-fprofile-use" in flags
    return f"{'with' if is_guided else 'without'} profile-guided optimization"


def line(cells: Sequence[str], markdown: bool) -> str:
    """Return a line of the table."""
    if markdown:
        return f"| {' | '.join(cell.strip() for cell in cells)} |"
    widths = list(_COLUMNS.values())
    aligned = [cells[0].ljust(widths[0]), *map(str.rjust, cells[1:], widths[1:], strict=False)]
    return "  ".join(aligned).rstrip()


def heading(markdown: bool) -> str:
    """Return the lines above the table."""
    rule = ["---", *["---:"] * (len(_COLUMNS) - 1)]
    return "\n".join(line(cells, markdown) for cells in ([*_COLUMNS], rule)[: 1 + markdown])


def cells(row: Row, found: dict[str, Any]) -> list[str]:
    """Return the cells of a row."""
    out = [row.title]
    for system in ("raftd", "etcd"):
        if one := found.get(system):
            latencies = (f"{_rounded(one[key], 3):g}" for key in ("p50_ms", "p99_ms"))
            out += [f"{one['rate']:,.0f}", ", ".join(latencies)]
        else:
            out += ["", ""]
    if "rate_ratio" not in found:
        return [*out, "", ""]
    rate, tail = found["rate_ratio"], found["p99_ms_ratio"]
    return [*out, _ratio(rate), f"{tail[1]:.2f} x"]


def memory(rows: dict[str, Any], cluster: str = "plain", *, anonymous: bool = False) -> list[str]:
    """Return the cells for the most memory that a node had after rows with small values.

    The resident size includes the pages of etcd's database file, which are
    mapped, but not those of raftd's, which are read. So the anonymous part is shown too.
    """
    key = "anonymous_mb" if anonymous else "memory_mb"
    title = "without mapped files, MB" if anonymous else _MEMORY_TITLES[cluster]
    names = [row.name for row in ROWS if row.size < LARGE and row.cluster == cluster]
    small = [rows[name] for name in names if name in rows]
    ours, theirs = (
        max((found[system][key] for found in small if system in found), default=0)
        for system in ("raftd", "etcd")
    )
    out = [title, f"{ours:.0f}", "", f"{theirs:.0f}" if theirs else "", ""]
    if not (ours and theirs):
        return [*out, "", ""]
    return [*out, f"{ours / theirs:.2f} x", ""]


def summary(rows: dict[str, Any]) -> str:
    """Return the lines of the main README's comparison with others."""
    lines = []
    for name, title in _SUMMARY.items():
        if "rate_ratio" in rows.get(name, {}):
            rates = (_rounded(rows[name][system]["rate"], 2) for system in ("raftd", "etcd"))
            lines.append("| {} | {:,.0f} | {:,.0f} | | |".format(title, *rates))
    slower = [
        f"{row.title} ({ratio[1]:.2f} x)"
        for row in ROWS
        if (ratio := rows.get(row.name, {}).get("rate_ratio")) and ratio[1] < 1
    ]
    return "\n".join([*lines, f"Slower than etcd: {'; '.join(slower) or 'no row'}."])


def _rounded(value: float, digits: int) -> float:
    return float(f"{value:.{digits}g}")


def _ratio(three: Sequence[float]) -> str:
    """Round the median down, so that one just below 1 does not seem to reach it."""
    low, middle, high = three
    return f"{math.floor(round(middle * 100, 6)) / 100:.2f} x ({low:.1f}-{high:.1f})"


def against(results: dict[str, Any], earlier: dict[str, Any]) -> str:
    """Say which ratios of two runs agree within their noise.

    They agree where their confidence intervals overlap. Wide intervals always do, which says
    nothing: such a row is too noisy, and needs more rounds.
    """
    lines = [f"Ratios of the rates, against the run of {earlier['machine']['date']}:"]
    for row in ROWS:
        former, now = (
            run["rows"].get(row.name, {}).get("rate_ratio") for run in (earlier, results)
        )
        if former and now:
            change = f"{(now[1] / former[1] - 1) * 100:+.0f} %"
            lines.append(
                f"{row.title:25}  {_ratio(former):>17}  {_ratio(now):>17}  {change:>6}  "
                f"{_agreement(former, now)}"
            )
    return "\n".join(lines) if len(lines) > 1 else "No ratio was measured in both runs."


def _agreement(former: Sequence[float], now: Sequence[float]) -> str:
    if former[0] > now[2] or now[0] > former[2]:
        return "DIFFERENT"
    is_sharp = all(high - low <= _NOISE_MOST * middle for low, middle, high in (former, now))
    return "agree" if is_sharp else "too noisy"
