"""``raftctl doctor``: gathers what can be known of a node, running or not, and says what to do."""

from __future__ import annotations

import glob
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftctl.command import command, option
from raftctl.commands.doctor_checks import (
    FAIL,
    OK,
    WARN,
    Down,
    Finding,
    Seen,
    disk_room,
    disk_speed,
    down,
    running,
    worst,
)
from raftctl.errors import CtlError, ExitCode
from raftctl.files import FILE, FOLDER
from raftctl.launch import command_line, run_tool
from raftctl.session import Session, why_stopped
from raftwire import admin, paths
from raftwire.credentials import credentials_of
from raftwire.errors import Code

if TYPE_CHECKING:
    from raftctl.output import Output

STYLES: Final = {OK: "green", WARN: "yellow", FAIL: "red"}
PROBES: Final = 50
PROBE_SECONDS_MAX: Final = 3.0
CONNECT_SECONDS: Final = 1.0
SERVICES: Final = "/var/lib/raftd/[1-9]*"
UNIT_SETTINGS: Final = ("/etc/raftd/{}.toml", "/etc/default/raftd-{}")
UNITS: Final = ("/etc/systemd/system/raftd@.service", "/lib/systemd/system/raftd@.service")


@command("doctor")
def doctor(
    session: Session,
    config_file: Path | None = option(
        "--config", "The node's settings file; of a service it is found by itself.", FILE
    ),
    data_dir: Path | None = option(
        "--data-dir", "The node's data directory, if no settings file names it.", FOLDER
    ),
    strict: bool = option("--strict", "Also fail on warnings."),
) -> ExitCode | None:
    """Find out what is wrong with a node or its cluster, and what to do first.

    Of a running node: the cluster's health, clocks, certificates, disk, limits, settings. Of one
    that is down: why it stopped, its settings, its data, its disk, and whether other members can be
    reached. Nothing is changed. Exits 7 when something has failed.
    """
    try:
        findings = running(_ask(session))
    except CtlError as error:
        if _is_remote(session) and not (config_file or data_dir):
            advice = f"{error.hint}; " if error.hint else ""
            advice += "if the node is down, run raftctl doctor on its host"
            findings = [Finding("raftd", FAIL, error.message, advice)]
        else:
            findings = _look_around(session, error, config_file, data_dir)
    state = worst(findings)
    data = {"state": state, "findings": [vars(finding) for finding in findings]}
    session.out.result(data, lambda: _print(session.out, findings, state), rows="findings")
    return ExitCode.CHECK_FAILED if state == FAIL or (strict and state == WARN) else None


def _print(out: Output, findings: list[Finding], state: str) -> None:
    width = max(len(finding.check) for finding in findings)
    for finding in findings:
        mark = out.style(f"[{finding.state:^4}]", STYLES[finding.state])
        out.line(f"{mark} {finding.check:<{width}}  {finding.text}")
        if finding.advice and finding.state != OK:
            out.line(f"{'':{width + 9}}{finding.advice}", "dim")
    counts = {s: sum(f.state == s for f in findings) for s in (OK, WARN, FAIL)}
    words = f"{counts[OK]} fine, {counts[WARN]} to look at, {counts[FAIL]} wrong"
    out.line(words, STYLES[state])


# --- a node that runs ---------------------------------------------------------------------------


def _ask(session: Session) -> Seen:
    status = session.call(admin.status(cluster=True))
    # The pid of a node on another host would name some other process here.
    seen = Seen(status, files_max=0 if _is_remote(session) else _files_max(status.pid))
    try:
        seen.settings = {item.key: item.value for item in session.call(admin.config()).items}
    except CtlError as error:
        if error.code != Code.PERMISSION:
            raise
        seen.settings_refused = True
    seen.resolved = _resolved(peer.addr for peer in status.peers)
    return seen


def _is_remote(session: Session) -> bool:
    return bool(session.settings.endpoints) and not session.settings.sockets


def _files_max(pid: int) -> int:
    """Return how many descriptors a process on this host may have; 0: not known."""
    try:
        found = re.search(r"^Max open files\s+(\S+)", Path(f"/proc/{pid}/limits").read_text(), re.M)
    except OSError:
        return 0
    return int(found[1]) if found is not None and found[1].isdigit() else 0


def _resolved(addresses: Iterable[str]) -> dict[str, str]:
    found = {}
    for address in addresses:
        host = address.rpartition(":")[0].strip("[]")
        try:
            found[host] = str(socket.getaddrinfo(host, None)[0][4][0])
        except OSError:
            continue
    return found


# --- one that does not answer -------------------------------------------------------------------


def _look_around(
    session: Session, error: CtlError, config_file: Path | None, data_dir: Path | None
) -> list[Finding]:
    """Look at what a node that does not answer has left on this host."""
    seen = Down(error.code, error.message)
    known = session.settings.sockets[0] if session.settings.sockets else ""
    name = Path(known).name.removesuffix(paths.SOCKET_SUFFIX)
    node = session.settings.id or (int(name) if name.isdigit() else 0)
    services, only = glob.glob(SERVICES), None
    if len(services) == 1 and not (known or node or config_file or data_dir):
        # One service of this host can be meant.
        only = Path(services[0], "data")
        node = int(only.parent.name)
    environ: dict[str, str] = {}
    unit = [path.format(node) for path in UNIT_SETTINGS] if node else []
    if config_file is None and any(map(os.path.exists, unit)):
        environ = _unit_environment(node, *unit)
        if any(map(os.path.exists, UNITS)):
            seen.start = f"systemctl start raftd@{node}"
    settings: Mapping[str, Any] = {}
    if config_file is not None or environ:
        seen.start = seen.start or f"raftd --config {config_file or unit[0]}"
        seen.settings, settings = _settings(config_file, node, environ)
    data_dir = data_dir or (Path(d) if (d := settings.get("node", {}).get("data_dir")) else only)
    known = (
        known
        or settings.get("admin", {}).get("socket")
        or (paths.find_socket(node) if node else "")
    )
    seen.stopped = why_stopped(known) if known else None
    if error.code == "TIMEOUT":
        seen.pid, seen.process = _process(known)
    if data_dir is not None:
        seen.data_dir = str(data_dir)
        _look_at_data(data_dir, seen)
    elif config_file is None:
        seen.others = sorted(services)
    findings = down(seen)
    if seen.data is not None and data_dir is not None:
        findings += _disk(data_dir)
    return [*findings, *_others(settings)]


def _process(path: str) -> tuple[int, str]:
    """Return the process that has made a socket, and its state as in ps; 0: not known."""
    try:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(CONNECT_SECONDS)
            sock.connect(path)
            pid = credentials_of(sock).pid
        return pid, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return 0, ""


def _unit_environment(node: int, config_file: str, variables: str) -> dict[str, str]:
    """Return what the unit raftd@.service gives to its node."""
    found = {
        "RAFTD_ID": str(node),
        "RAFTD_CONFIG": config_file,
        "RAFTD_DATA_DIR": f"/var/lib/raftd/{node}/data",
        "RAFTD_ADMIN_SOCKET": f"/run/raftd/{node}.sock",
    }
    try:
        lines = Path(variables).read_text().splitlines()
    except OSError:
        return found
    pairs = (line.split("=", 1) for line in lines if "=" in line and line[:1] != "#")
    return found | {name.strip(): value.strip().strip("\"'") for name, value in pairs}


def _settings(
    file: Path | None, node: int, environ: Mapping[str, str]
) -> tuple[list[str], Mapping[str, Any]]:
    """Have raftd judge its settings: return what is wrong, and the settings if nothing is."""
    arguments = ["--config", str(file)] if file else []
    arguments += ["--id", str(node)] if node else []

    def run(*more: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(  # noqa: S603 - our own program
            command_line("raftd", *arguments, *more),
            env=os.environ | environ,
            capture_output=True,
            text=True,
            timeout=30,
            check=False,
        )

    checked, printed = run("--check-config"), run("--print-config", "--json")
    settings = json.loads(printed.stdout) if printed.returncode == 0 else {}
    if checked.returncode == 0:
        return [], settings
    lines = checked.stderr.splitlines() or ["raftd --check-config failed"]
    found = [line.removeprefix("raftd: ") for line in lines if line.startswith("raftd: ")]
    return found or lines[-1:], settings


def _look_at_data(folder: Path, seen: Down) -> None:
    if not folder.is_dir() or not any(folder.iterdir()):
        seen.data_code = "MISSING"
        return
    try:
        seen.data = run_tool("info", {"data_dir": os.path.abspath(folder), "read_only": False})
    except CtlError as error:
        seen.data_code, seen.data_text = error.code, error.message


def _disk(folder: Path) -> Iterator[Finding]:
    yield disk_room(shutil.disk_usage(folder).free, 0, f"disk of {folder}")
    times: list[float] = []
    sync = getattr(os, "fdatasync", os.fsync)  # macOS has fsync alone.
    end = time.monotonic() + PROBE_SECONDS_MAX
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            while len(times) < PROBES and time.monotonic() < end:
                started = time.perf_counter()
                os.write(file.fileno(), bytes(512))
                sync(file.fileno())
                times.append((time.perf_counter() - started) * 1000)
    except OSError as error:
        text = f"cannot write to {folder}: {error.strerror}"
        yield Finding("disk speed", FAIL, text, "is the disk full, or mounted read-only?")
        return
    times.sort()
    yield disk_speed("fsync", times[len(times) // 2], times[int(len(times) * 0.99)])


def _others(settings: Mapping[str, Any]) -> Iterator[Finding]:
    """Try to connect to the other members that the settings name."""
    own = str(settings.get("node", {}).get("id", ""))
    cluster = settings.get("cluster", {})
    members = {f"node {k}": v for k, v in cluster.get("peers", {}).items() if k != own}
    members |= {address: address for address in cluster.get("join", [])}
    for name, address in members.items():
        host, _, port = address.rpartition(":")
        try:
            with socket.create_connection((host.strip("[]"), int(port)), CONNECT_SECONDS):
                yield Finding("others", OK, f"{name} listens at {address}")
        except OSError as error:
            why = error.strerror or str(error)
            yield Finding(
                "others",
                WARN,
                f"{name} does not answer at {address}: {why.lower()}",
                "is it running, and does a firewall let this host in?",
            )
