"""``raftctl doctor``: collects facts about a node, running or not, and prints the findings."""

from __future__ import annotations

import glob
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from raftctl.command import command, option
from raftctl.commands.doctor_checks import (
    FAIL,
    OK,
    WARN,
    DownNode,
    Finding,
    RunningNode,
    check_down,
    check_running,
    disk_space,
    disk_speed,
    worst,
)
from raftctl.commands.doctor_settings import check_settings
from raftctl.errors import CtlError, ExitCode
from raftctl.files import FILE, FOLDER
from raftctl.launch import command_line, run_tool
from raftctl.session import Session, why_stopped
from raftwire import admin, paths
from raftwire.credentials import credentials_of
from raftwire.errors import Code, lines_of
from raftwire.values import split_address, without_needless_zone

if TYPE_CHECKING:
    from raftctl.output import Output

STYLES: Final = {OK: "green", WARN: "yellow", FAIL: "red"}
PROBES: Final = 50
PROBE_SECONDS_MAX: Final = 3.0
CONNECT_SECONDS: Final = 1.0
CHECK_SECONDS: Final = 30
SERVICES: Final = "/var/lib/raftd/[1-9]*"
UNIT_SETTINGS: Final = ("/etc/raftd/{}.toml", "/etc/default/raftd-{}")
UNITS: Final = ("/etc/systemd/system/raftd@.service", "/lib/systemd/system/raftd@.service")


@command("doctor")
def doctor(
    session: Session,
    config_file: Path | None = option(
        "--config", "The node's settings file; found automatically for a systemd service.", FILE
    ),
    data_dir: Path | None = option(
        "--data-dir", "The node's data directory, if no settings file names it.", FOLDER
    ),
    strict: bool = option("--strict", "Also fail on warnings."),
) -> ExitCode | None:
    """Find out what is wrong with a node or its cluster, and what to do first.

    On a running node it checks the cluster's health, clocks, certificates, disk, limits and
    settings. On the host of a node that is down, it checks why it stopped, its settings, data and
    disk, and whether other members can be reached. It exits with 7 if a check fails.

    It changes no data and no settings, but does write to the data directory of a stopped node: it
    locks it for a moment, rewrites LOCK and db/rocksdict-config.json, and times the disk with a
    temporary file. If an upgrade was interrupted after it had converted the data, doctor moves
    that data into place, as raftd would.
    """
    try:
        facts = _collect(session)
        findings = check_running(facts) + check_settings(facts)
        # The advice of a warning may be a restart, which a failure forbids.
        findings.sort(key=lambda finding: finding.state != FAIL)
        for flag, given in (("--config", config_file), ("--data-dir", data_dir)):
            if given:
                session.out.warn(
                    f"{flag} was not checked: node {facts.status.id} runs, and reports on its own"
                    " settings; for others, use raftd --check-config"
                )
    except CtlError as error:
        if _is_remote(session) and not (config_file or data_dir):
            advice = f"{error.hint}; " if error.hint else ""
            advice += "if the node is down, run raftctl doctor on its host"
            findings = [Finding("raftd", FAIL, error.message, advice)]
        else:
            findings = _inspect_host(session, error, config_file, data_dir)
    state = worst(findings)
    data = {"state": state, "findings": [vars(finding) for finding in findings]}
    session.out.result(data, lambda: _print(session.out, findings, state), rows="findings")
    return ExitCode.CHECK_FAILED if state == FAIL or (strict and state == WARN) else None


def _print(out: Output, findings: list[Finding], state: str) -> None:
    width = max(len(finding.check) for finding in findings)
    indent, shown = " " * (width + 9), set[str]()
    for finding in findings:
        mark = out.style(f"[{finding.state:^4}]", STYLES[finding.state])
        first, *more = lines_of(finding.text) or [""]
        out.line(f"{mark} {finding.check:<{width}}  {first}")
        for line in more:
            out.line(f"{indent}{line}")
        if finding.advice and finding.state != OK:
            out.lines(indent, finding.advice, "dim", shown)
    counts = {s: sum(f.state == s for f in findings) for s in (OK, WARN, FAIL)}
    words = f"{counts[OK]} ok, {counts[WARN]} with a warning, {counts[FAIL]} failed"
    out.line(words, STYLES[state])


# --- a node that runs ---------------------------------------------------------------------------


def _collect(session: Session) -> RunningNode:
    status = session.call(admin.status(cluster=True))
    # The pid of a node on another host would name some other process here.
    facts = RunningNode(status, files_max=0 if _is_remote(session) else _files_max(status.pid))
    try:
        reply = session.call(admin.config())
        facts.settings = {item.key: item.value for item in reply.items}
        facts.next_values = dict(reply.next_values)
    except CtlError as error:
        if error.code != Code.PERMISSION:
            raise
        facts.settings_refused = True
    facts.resolved = _resolved(peer.addr for peer in status.peers)
    return facts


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


def _inspect_host(
    session: Session, error: CtlError, config_file: Path | None, data_dir: Path | None
) -> list[Finding]:
    """Inspect the settings, data and stop note of a node that does not answer."""
    facts = DownNode(error.code, error.message)
    known = session.settings.sockets[0] if session.settings.sockets else ""
    name = Path(known).name.removesuffix(paths.SOCKET_SUFFIX)
    node = session.settings.id or (int(name) if name.isdigit() else 0)
    services = _services()
    if len(services) == 1 and not (known or node or config_file or data_dir):
        (node,) = services  # This host has one service, so that is the node.
    if config_file and (owner := _service_of(config_file, services)) and node in (0, owner):
        node, config_file = owner, None  # The unit, not the file, has its id and paths.
    environ: dict[str, str] = {}
    unit = [path.format(node) for path in UNIT_SETTINGS] if node else []
    if config_file is None and any(map(os.path.exists, unit)):
        environ = _unit_environment(node, *unit)
        if any(map(os.path.exists, UNITS)):
            facts.start = f"systemctl start raftd@{node}"
    settings: Mapping[str, Any] = {}
    if config_file is not None or environ:
        flags = ["--id", str(node)] if node else []
        if data_dir is not None and not facts.start:  # A service takes no flags.
            flags += ["--data-dir", str(data_dir)]
        file = ["--config", str(config_file or unit[0])]
        facts.start = facts.start or shlex.join(["raftd", *file, *flags])
        settings = _inspect_settings(file + flags if config_file else flags, environ, facts)
    facts.node = int(settings.get("node", {}).get("id") or node)
    if settings:
        facts.join = settings.get("cluster", {}).get("join", ())
    used = settings.get("node", {}).get("data_dir") or environ.get("RAFTD_DATA_DIR")
    if node in services and not (used or known or config_file):
        used = f"{services[node]}/data"  # Its settings are gone, or hidden from this user.
    if environ and data_dir and used and os.path.realpath(used) != os.path.realpath(data_dir):
        differs = (
            f"the service's data directory is {used}, not {data_dir}: check its mount, "
            f"RAFTD_DATA_DIR in {unit[1]}, and this command's --data-dir"
        )
        facts.settings = [differs, *facts.settings]
    data_dir = data_dir or (Path(used) if used else None)
    known = (
        known
        or settings.get("admin", {}).get("socket")
        or (paths.find_socket(node) if node else "")
    )
    facts.stopped = why_stopped(known) if known else None
    if error.code == "TIMEOUT":
        facts.pid, facts.process = _process(known)
    if data_dir is not None:
        facts.data_dir = str(data_dir)
        _inspect_data(data_dir, facts)
    elif config_file is None:
        facts.others = list(services.values())
    findings = check_down(facts)
    if facts.data is not None and data_dir is not None:
        findings += _disk(data_dir)
    return [*findings, *_probe_members(settings)]


def _services() -> dict[int, str]:
    """Return the folders of this host's services by id. Without their volume, they do not exist."""
    enabled = Path(UNITS[0]).parent.glob("*.wants/raftd@*.service")
    names = [link.stem.removeprefix("raftd@") for link in enabled]
    names += map(os.path.basename, glob.glob(SERVICES))
    ids = filter(str.isdecimal, sorted(names))
    return {int(name): str(Path(SERVICES).with_name(name)) for name in ids}


def _service_of(file: Path, services: Iterable[int]) -> int:
    """Return the id of the service whose settings file this is; 0 if there is none."""
    if any(map(os.path.exists, UNITS)):
        for node in services:
            if os.path.realpath(file) == os.path.realpath(UNIT_SETTINGS[0].format(node)):
                return node
    return 0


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
    """Return the environment that the unit raftd@.service gives to its node."""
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


def _inspect_settings(
    arguments: list[str], environ: Mapping[str, str], facts: DownNode
) -> Mapping[str, Any]:
    """Have raftd check its settings and note the problems; return the settings, if readable."""

    def run(*more: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(  # noqa: S603 - our own program
            command_line("raftd", *arguments, "--print-config", "--json", *more),
            env=os.environ | environ,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=CHECK_SECONDS,
            check=False,
        )

    try:
        checked, printed = run("--check-config"), run()
    except subprocess.TimeoutExpired:
        facts.settings = [
            f"raftd --check-config did not end within {CHECK_SECONDS} s: the settings file, or a "
            "file that it names, may be a pipe or on a disk that hangs"
        ]
        return {}
    if checked.returncode:
        problems = _problems_of(checked)
        facts.settings = [text for cause, text in problems if cause != "damage"]
        facts.damage = next((text for cause, text in problems if cause == "damage"), "")
    return json.loads(printed.stdout) if printed.returncode == 0 else {}


def _problems_of(checked: subprocess.CompletedProcess[str]) -> list[tuple[str, str]]:
    """Return the causes and texts of a failed check; if it has crashed, its last line of errors."""
    # The module of a state machine may print other lines, also at the exit.
    for line in reversed(checked.stdout.splitlines()):
        with suppress(LookupError, TypeError, ValueError):
            if found := [(each["cause"], each["text"]) for each in json.loads(line)["problems"]]:
                return found
    lines = checked.stderr.splitlines() or ["raftd --check-config failed"]
    return [("settings", lines[-1])]


def _inspect_data(folder: Path, facts: DownNode) -> None:
    try:
        names = os.listdir(folder)
    except FileNotFoundError, NotADirectoryError:
        names = []
    except OSError as error:
        facts.data_code = "DENIED" if isinstance(error, PermissionError) else "FILE"
        facts.data_text = f"cannot read {folder}: {error.strerror}"
        return
    if not names:
        facts.data_code = "MISSING"
        return
    # A new volume has no data either, but it has lost+found.
    arguments = {"data_dir": os.path.abspath(folder), "read_only": False, "for_doctor": True}
    try:
        facts.data = run_tool("info", arguments) or None
    except CtlError as error:
        facts.data_code, facts.data_text = error.code, error.message
    else:
        if facts.data is None:
            facts.data_code = "MISSING"
        elif not facts.damage:  # Without a settings file, raftd has checked nothing.
            facts.damage = facts.data["refusal"]


def _disk(folder: Path) -> Iterator[Finding]:
    yield disk_space(shutil.disk_usage(folder).free, 0, f"disk of {folder}")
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


def _probe_members(settings: Mapping[str, Any]) -> Iterator[Finding]:
    """Try to connect to the other members that the settings name."""
    own = str(settings.get("node", {}).get("id", ""))
    cluster = settings.get("cluster", {})
    names = {v: f"node {k}" for k, v in cluster.get("peers", {}).items() if k != own}
    for address in cluster.get("join", []):
        names.setdefault(address, address)
    for address, name in names.items():
        host, port = split_address(address)
        try:
            with socket.create_connection((without_needless_zone(host), port), CONNECT_SECONDS):
                yield Finding("others", OK, f"{name} listens at {address}")
        except OSError as error:
            why = error.strerror or str(error)
            yield Finding(
                "others",
                WARN,
                f"{name} does not answer at {address}: {why.lower()}",
                "is it running, and does a firewall let this host in?",
            )
