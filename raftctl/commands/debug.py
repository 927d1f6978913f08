"""``raftctl debug bundle``: data for a bug report in one file, without payloads."""

from __future__ import annotations

import io
import json
import os
import platform
import tarfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from raftctl.command import Group, command, option
from raftctl.errors import CtlError
from raftctl.files import FILE, new_file
from raftctl.output import Styled, format_bytes, now
from raftctl.session import Session
from raftwire import admin
from raftwire.message_json import to_dict

LOG_ENTRIES: Final = 200
REDACTED: Final = "(left out)"
SECRET_KEYS: Final = frozenset({"cluster.token"})
KEY_FIELDS: Final = frozenset({"key", "range_end"})
"""The fields in which the audit log names keys of the store."""


debug = Group("debug", "Collect data for a bug report.")


@command("bundle", debug)
def bundle(
    session: Session,
    target: Path | None = option(
        "--out FILE", "File to write.  [default: raftd-debug-<time>.tar.gz]", FILE
    ),
) -> None:
    """Collect status, progress, settings, metrics, events and log positions for a bug report.

    The file contains no data and no keys, only index, term, type and size of log entries. The
    cluster token is hidden. If a request fails, its error is stored instead, so the command also
    works on a failing node.
    """
    stamp = time.strftime("%Y%m%d-%H%M%S", time.gmtime())
    target = target or Path(f"raftd-debug-{stamp}.tar.gz")
    names: list[str] = []
    errors: dict[str, str] = {}
    folder = f"raftd-debug-{stamp}"
    if target.exists():
        raise CtlError("FILE", f"{target} exists already.", hint="name another file with --out")
    with new_file(target) as stream, tarfile.open(fileobj=stream, mode="w:gz") as tar:
        for name, make in _parts(session):
            try:
                data = make()
            except CtlError as error:
                errors[name] = error.message
                data = json.dumps({"error": error.as_dict()}, indent=2).encode()
            _add(tar, f"{folder}/{name}", data)
            names.append(name)
        manifest = {"made": now(), "files": names, "errors": errors, "node": session.out.meta.node}
        _add(tar, f"{folder}/manifest.json", json.dumps(manifest, indent=2).encode())
    size = target.stat().st_size
    human = [f"{target}  {len(names)} files, {format_bytes(size)}, no payloads"]
    human += [Styled(f"  {name}: {why}", "yellow") for name, why in errors.items()]
    answer = {"path": str(target), "bytes": size, "files": names, "errors": errors}
    session.out.result(answer, human)


def _add(tar: tarfile.TarFile, name: str, data: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mtime, entry.mode = len(data), int(time.time()), 0o600
    tar.addfile(entry, io.BytesIO(data))


def _parts(session: Session) -> Iterator[tuple[str, Callable[[], bytes]]]:
    """Yield the name of each file and the function that makes it."""

    def ask(make: Callable[[], Any]) -> Callable[[], bytes]:
        return lambda: _json(to_dict(session.call(make(), timeout=10.0)))

    yield "system.json", lambda: _json(_system())
    yield "status.json", ask(lambda: admin.status(cluster=True))
    yield "progress.json", ask(admin.progress)
    yield "health.json", ask(admin.health)
    yield "members.json", ask(admin.member_list)
    yield "member-status.json", ask(admin.member_status)
    yield "settings.json", lambda: _json(_settings(session))
    yield "metrics.txt", lambda: bytes(session.call(admin.metrics()).text, "utf-8")
    yield "events.ndjson", lambda: _lines(_events(session))
    yield "snapshots.json", ask(admin.snapshot_list)
    yield "log-stat.json", ask(admin.log_stat)
    yield "log.ndjson", lambda: _lines(_log(session))


def _json(value: object) -> bytes:
    return json.dumps(value, indent=2, ensure_ascii=False).encode()


def _lines(values: Iterator[object]) -> bytes:
    return "".join(json.dumps(value, ensure_ascii=False) + "\n" for value in values).encode()


def _settings(session: Session) -> dict[str, Any]:
    found = to_dict(session.call(admin.config()))
    for item in found["items"]:
        if item["key"] in SECRET_KEYS and item["value"]:
            item["value"] = REDACTED
    return found


def _events(session: Session) -> Iterator[object]:
    for reply in session.stream(admin.events(), timeout=10.0):
        for event in reply.events:
            for name in KEY_FIELDS & event.fields.keys():
                event.fields[name] = REDACTED
            yield to_dict(event)


def _log(session: Session) -> Iterator[object]:
    call = admin.log_read(last=LOG_ENTRIES, uncommitted=True)
    for reply in session.stream(call, timeout=10.0):
        for entry in reply.entries:
            facts = {"bytes": len(entry.data), "keyed": bool(entry.key)}
            yield {**to_dict(entry, drop=frozenset({"data", "key"})), **facts}


def _system() -> dict[str, Any]:
    from raftctl.commands.about import own_version

    found: dict[str, Any] = {
        "raftctl": own_version(),
        "python": platform.python_version(),
        "platform": platform.platform(),
        "processors": os.cpu_count(),
    }
    for name, file in {
        "memory": "meminfo",
        "load": "loadavg",
        "limits": "self/limits",
        "pressure_io": "pressure/io",
        "pressure_cpu": "pressure/cpu",
        "pressure_memory": "pressure/memory",
    }.items():
        try:
            found[name] = Path("/proc", file).read_text(encoding="utf-8").splitlines()
        except OSError:
            found[name] = None
    return found
