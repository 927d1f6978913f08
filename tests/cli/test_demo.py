"""raftctl demo: its steps, and that it removes its processes and files."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.processes import environment, wait_for

LIMIT = 240.0  # Seconds; on an idle machine it takes 10.


@contextmanager
def demo(*args: str) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        [sys.executable, "-u", "-m", "raftctl", "demo", *args],
        env=environment(),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.send_signal(signal.SIGINT)
        process.communicate(timeout=30)


def folder_of(text: str) -> Path:
    found = re.search(r"^\$ cd (/tmp/\S+)$", text, re.MULTILINE)
    assert found, text
    return Path(found[1])


def processes_in(folder: Path) -> list[int]:
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                if os.readlink(entry / "cwd").removesuffix(" (deleted)") == str(folder):
                    found.append(int(entry.name))
            except OSError:
                continue
    return found


def wait_until_gone(folder: Path) -> None:
    wait_for("the processes of the demo to end", lambda: not processes_in(folder))


def test_all_steps_are_shown_and_nothing_is_left() -> None:
    with demo() as process:
        text, _ = process.communicate(timeout=LIMIT)
    assert process.returncode == 0, text
    for line in (
        "raftctl -s 1.sock status",
        "raftctl -s 1.sock progress",
        "member begin --voters 1,3 --learners 4,5,6",
        "raftctl -s 1.sock member status",
        "raftctl -s 1.sock member finalize",
        "JOINT at index",
        "FINALIZED at index",
        "kill -9",
        "deduplicated",
        "100 ok, 0 not applied, 0 unknown",
        "Nothing acknowledged was lost.",
    ):
        assert line in text, f"{line} is missing in:\n{text}"
    assert "\x1b" not in text
    assert "Traceback" not in text
    folder = folder_of(text)
    assert not folder.exists()
    assert processes_in(folder) == []


@pytest.mark.sample(1)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_demo_leaves_nothing(number: signal.Signals) -> None:
    with demo() as process:
        assert process.stdout is not None
        text = ""
        for line in process.stdout:
            text += line
            if "log show" in line:
                break
        folder = folder_of(text)
        assert len(processes_in(folder)) >= 3
        process.send_signal(number)
        process.communicate(timeout=30)
    assert process.returncode == -signal.SIGINT
    wait_until_gone(folder)
    assert not folder.exists()


@pytest.mark.long
def test_keep_prints_how_to_use_and_stop_the_cluster() -> None:
    with demo("--keep") as process:
        text, _ = process.communicate(timeout=LIMIT)
    assert process.returncode == 0, text
    folder = folder_of(text)
    try:
        talk = re.search(r"use it: +cd \S+ && raftctl (.*)$", text, re.MULTILINE)
        stop = re.search(r"stop it: +(.*)$", text, re.MULTILINE)
        assert talk
        assert stop
        done = subprocess.run(
            [sys.executable, "-m", "raftctl", *talk[1].split()],
            cwd=folder,
            env=environment(),
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        subprocess.run(["bash", "-c", stop[1]], check=True)
        wait_until_gone(folder)
        assert not folder.exists()
    finally:
        for pid in processes_in(folder):
            os.kill(pid, signal.SIGKILL)
        shutil.rmtree(folder, ignore_errors=True)
