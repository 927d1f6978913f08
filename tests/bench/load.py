"""Load generators: programs that put load on nodes and print their figures as one JSON object."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from tests.bench.machine import BenchError

_HERE = Path(__file__).parent
ROOT = _HERE.parents[1]

Result = dict[str, Any]
"""The figures of a run; see the end of load.c."""


def cached(name: str, source: Path, build: Callable[[Path], list[str]]) -> Path:
    """Return a program made from `source`, by the command `build(path)` unless it exists."""
    digest = hashlib.sha256(source.read_bytes()).hexdigest()[:16]
    base = os.environ.get("XDG_CACHE_HOME") or tempfile.gettempdir()
    folder = Path(base) / f"raft-bench-bin-{os.getuid()}"
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if folder.stat().st_uid != os.getuid():
        raise BenchError(f"{folder} belongs to another user: set XDG_CACHE_HOME")
    program = folder / f"{name}-{digest}"
    if not program.exists():
        unfinished = folder / f".{name}-{os.getpid()}"
        done = subprocess.run(build(unfinished), capture_output=True, text=True, check=False)
        if done.returncode:
            raise BenchError(f"cannot build {name}: {done.stderr.strip()[-2000:]}")
        unfinished.rename(program)
    return program


class Load:
    """A load generator.

    Args:
        command: The program and its first arguments; without one, load.c, which is compiled.
    """

    def __init__(self, *command: object) -> None:
        self._command = list(map(str, command))
        if not command:
            compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
            if compiler is None:
                raise BenchError("the load generator needs a C compiler (Debian: gcc)")
            source = _HERE / "load.c"
            program = cached(
                "load", source, lambda to: [compiler, "-O2", "-o", str(to), str(source)]
            )
            self._command = [str(program)]

    def _arguments(self, targets: Iterable[object], options: dict[str, object]) -> list[str]:
        words = [word for name, value in options.items() for word in (f"--{name}", str(value))]
        return [*self._command, *words, *map(str, targets)]

    def run(self, targets: Iterable[object], **options: object) -> Result:
        """Put load on the nodes behind `targets`, with the options that load.c describes.

        Raises:
            BenchError: It could not run.
        """
        command = self._arguments(targets, options)
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        if done.returncode:
            raise BenchError(f"{' '.join(self._command)}: {done.stderr.strip()[-2000:]}")
        result: Result = json.loads(done.stdout)
        return result

    def start(self, targets: Iterable[object], **options: object) -> subprocess.Popen[str]:
        """Start the generator beside whatever else is measured."""
        return subprocess.Popen(
            self._arguments(targets, options), cwd=ROOT, stdout=subprocess.PIPE, text=True
        )


def python_load(driver: str, *options: object, python: Sequence[str] = (sys.executable,)) -> Load:
    """Return the generator that uses a Python client; see `tests.bench.clients`."""
    return Load(*python, "-m", "tests.bench.clients", driver, *options)
