"""raftctl with hostile nodes, arguments and directories, other locales, and full disks."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import MutableMapping
from pathlib import Path

import click
import pytest
from google.protobuf.message import Message

from raftctl.cli import cli
from raftwire.errors import ExitCode
from raftwire.message_json import is_repeated
from raftwire.proto.admin_pb2 import LogEntry, LogReadReply, ProposeReply, Request, Response
from raftwire.proto.kv_pb2 import KvCommand, KvQueryResult, KvResult, KvWatchEvents
from tests.cli import fake
from tests.cli.conftest import Ctl
from tests.cli.fake import FakeNode
from tests.harness.commands import leaves
from tests.harness.ctl import Ran
from tests.harness.processes import environment
from tests.repo.tree import ROOT

RAFTCTL = Path(sys.executable).with_name("raftctl")


@pytest.mark.long
def test_no_code_of_the_working_directory_is_run(tmp_path: Path) -> None:
    """Root may inspect a snapshot in a directory that all users can write to."""
    ran = tmp_path / "ran"
    here = tmp_path / "here"
    hostile = f"open({str(ran)!r}, 'a').write(__file__ + chr(10))\n"
    for name in ("json", "raftd/__init__", "raftd/offline/__init__", "raftctl/__init__", "click"):
        (here / name).parent.mkdir(parents=True, exist_ok=True)
        (here / f"{name}.py").write_text(hostile)
    (here / "x.snapshot").write_bytes(b"no snapshot")
    (here / "raftd.toml").write_text("[node]\nid = 1\n[cluster.peers]\n1 = '127.0.0.1:7001'\n")
    (here / "data").mkdir()
    for line in (
        "snapshot inspect x.snapshot",
        "snapshot restore x.snapshot --id 1 --peers 1=127.0.0.1:7001 --data-dir new",
        "offline info --data-dir data",
        "recover collect --data-dir data",
        "-s no.sock doctor --config raftd.toml",
    ):
        done = subprocess.run(
            [RAFTCTL, *line.split()],
            cwd=here,
            env=environment(),
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert not ran.exists(), f"raftctl {line} ran {ran.read_text()}"
        assert done.returncode not in (0, 3), done.stdout
        assert "Traceback" not in done.stderr, done.stderr


def test_only_launch_py_starts_interpreters() -> None:
    for folder in ("raftctl", "raftd", "common"):
        for path in (ROOT / folder).rglob("*.py"):
            if path.name != "launch.py":
                assert "sys.executable" not in path.read_text(), path


def shell(line: str, node: FakeNode, **variables: str) -> subprocess.CompletedProcess[bytes]:
    """Run a line of bash in which ``ctl`` is raftctl with the node's socket."""
    node.answer("status", Response(status=fake.status()))
    page = LogReadReply(entries=[LogEntry(index=1, term=1, type="normal", data="✓ grün".encode())])
    node.answer("log_read", lambda request: [Response(log_read=page)] * 9999)
    return subprocess.run(
        ["bash", "-c", f'ctl() {{ {RAFTCTL} -s {node.socket} "$@"; }}\n{line}'],
        env=environment() | variables,
        capture_output=True,
        timeout=60,
        check=False,
    )


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("line", "code", "said"),
    [
        ("ctl status >/dev/full", 6, "cannot be written to standard output: No space left"),
        ("ctl status --json >/dev/full", 6, "cannot be written to standard output: No space left"),
        ("ctl --help >/dev/full", 6, "cannot be written to standard output: No space left"),
        ("ctl status 2>/dev/full", 0, ""),
        ("ctl nonsense 2>/dev/full", 2, ""),
        ("ctl status <&- >&- 2>&-", 0, ""),
        ("ctl log show | head -1; exit ${PIPESTATUS[0]}", 141, ""),
        (
            "export PYTHONUNBUFFERED=1; ctl log show --json | head -c1; exit ${PIPESTATUS[0]}",
            141,
            "",
        ),
        ("d=$(mktemp -d); cd $d; rmdir $d; ctl status", 0, ""),
        ("d=$(mktemp -d); cd $d; rmdir $d; ctl offline info --data-dir x", 2, "no longer exists"),
        (f"env -i {RAFTCTL} version", 0, ""),
        ("unset HOME; ctl status", 0, ""),
    ],
)
def test_streams_directories_and_variables(line: str, code: int, said: str, node: FakeNode) -> None:
    done = shell(line, node)
    error = done.stderr.decode()
    assert done.returncode == code, error
    assert said in error if said else "raftctl: error" not in error, error
    assert "Traceback" not in error
    assert "Exception ignored" not in error


def test_a_terminal_that_is_not_utf_8(node: FakeNode, tmp_path: Path) -> None:
    """JSON is always UTF-8; text has escapes for characters that the terminal does not have."""
    made = subprocess.run(
        ["localedef", "-i", "de_DE", "-f", "ISO-8859-1", tmp_path / "de_DE.ISO-8859-1"],
        capture_output=True,
        check=False,
    )
    if made.returncode:
        pytest.skip("the locale cannot be created")
    german = {"LOCPATH": str(tmp_path), "LC_ALL": "de_DE.ISO-8859-1"}
    done = shell("ctl log show | sed 1q; ctl log show --json; ctl status", node, **german)
    text, data, *status = done.stdout.splitlines()
    assert text.endswith(b"normal  9B \\u2713 gr\xfcn"), text
    assert json.loads(data.decode("utf-8"))["data"]["entries"][0]["data"] == "✓ grün"
    assert b"node 2 \xb7 FOLLOWER of 1" in status[0]
    kv = fill(KvResult()).SerializeToString()
    node.answer("propose", Response(propose=ProposeReply(outcome="APPLIED", result=kv)))
    # Arguments are sent as the bytes that were typed.
    assert shell("ctl kv put $'gr\\xfcn' $'\\xff'", node, **german).returncode == 0
    put = KvCommand.FromString(node.requests[-1].propose.data).put
    assert (put.key, put.value) == (b"gr\xfcn", b"\xff")


HOSTILE = "\x1b]0;owned\x07\x1b[2J✓\r\n\u202e"
LINES = {
    "bench": "--total 2 --clients 1",
    "compact": "--keep 3",
    "debug bundle": "--out {folder}/bundle",
    "kv cas": "new --absent",
    "lock": "--wait 100ms",
    "log digest": "..9",
    "loglevel set": "--for 5m",
    "member abort": "--yes",
    "member begin": "--voters 1,3",
    "member change": "--voters 1,3 --yes",
    "member remove": "--yes",
    "member replace": "--yes",
    "metrics": "--grep a",
    "propose": "x",
    "status": "-vv",
    "top": "--count 2 --interval 1ms",
}
"""Further arguments of commands, beside the required ones."""

ELSEWHERE = (
    "demo",
    "lease keep-alive",
    "offline",
    "recover",
    "snapshot inspect",
    "snapshot restore",
    "tls",
)
"""Commands that send no request, or do not end."""


COMMANDS = {
    name: command
    for path, command in leaves(cli)
    if not (name := " ".join(path)).startswith(ELSEWHERE)
}


def fill(message: Message, depth: int = 0) -> Message:
    """Set each field, also of nested messages, to a value of a hostile node."""
    for field in message.DESCRIPTOR.fields:
        if field.name in ("more", "error") or (field.message_type and depth > 3):
            continue
        value = getattr(message, field.name)
        if isinstance(value, MutableMapping):
            assert field.message_type is not None
            key, item = field.message_type.fields
            texts = key.type == field.TYPE_STRING, item.type == field.TYPE_STRING
            value[HOSTILE if texts[0] else 3] = HOSTILE if texts[1] else 3
        elif field.message_type is not None:
            fill(value.add() if is_repeated(field) else value, depth + 1)
        else:
            one = {
                field.CPPTYPE_STRING: HOSTILE
                if field.type == field.TYPE_STRING
                else b"\xff\x1b[2J",
                field.CPPTYPE_BOOL: True,
                field.CPPTYPE_ENUM: 1,
            }.get(field.cpp_type, 3)
            if is_repeated(field):
                value.append(one)
            else:
                setattr(message, field.name, one)
    return message


def answer_hostile(request: Request) -> Response:
    response = Response()
    body = getattr(response, request.WhichOneof("body") or "")
    body.SetInParent()
    fill(body)
    if request.HasField("query"):
        body.result = fill(KvQueryResult()).SerializeToString()
    elif request.HasField("propose"):
        body.result = fill(KvResult()).SerializeToString()
    elif request.HasField("watch"):
        body.data = fill(KvWatchEvents()).SerializeToString()
    return response


def words_for(name: str, command: click.Command, folder: Path) -> list[str]:
    words = name.split()
    for param in command.params:
        if isinstance(param, click.Argument) and param.required:
            kind = getattr(param.type, "choices", None)
            words.append(str(kind[0]) if kind else SAMPLES[param.type.name])
    return [*words, *LINES.get(name, "").format(folder=folder).split()]


SAMPLES = {
    "duration": "5s",
    "number": "3",
    "id": "4",
    "host:port": "h:1",
    "bytes": "b\udcff",
    "text": "5=h:1",
}


def check_end(ran: Ran) -> None:
    """Fail unless a run ended with an exit code of the manual."""
    assert "Traceback" not in ran.err, ran.err
    assert ran.code in list(ExitCode)


@pytest.fixture
def hostile(node: FakeNode) -> FakeNode:
    for body in Request.DESCRIPTOR.oneofs_by_name["body"].fields:
        node.answer(body.name, answer_hostile)
    return node


@pytest.mark.parametrize("output", ["table", "json"])
@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - {"kv get"}))
def test_control_characters_of_a_hostile_node_are_escaped(
    name: str, output: str, hostile: FakeNode, ctl: Ctl, tmp_path: Path
) -> None:
    line = words_for(name, COMMANDS[name], tmp_path)
    ran = ctl("-o", output, "--timeout", "200ms", *line)
    check_end(ran)
    assert ran.code != ExitCode.USAGE, ran
    if (name, output) == ("query", "table"):
        ran.out = ""  # It prints an answer unchanged, as kv get prints a value.
    escaped = r"[\x00-\x09\x0b-\x1f]" if output == "json" else r"[^\n -~✓·]"
    assert not re.search(escaped, ran.out + ran.err), ran


@pytest.mark.parametrize("name", sorted(COMMANDS))
@pytest.mark.sample(4)
def test_unusual_arguments_end_with_an_exit_code_of_the_manual(
    name: str, hostile: FakeNode, ctl: Ctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    base = ["--timeout", "50ms", *words_for(name, COMMANDS[name], tmp_path)]
    for text in (
        "",
        "-",
        "✓",
        "\udcff",
        "-1",
        "0",
        "9" * 25,
        "1e999",
        "nan",
        "a,b=c:d",
        "/",
        "x" * 300,
    ):
        for position in range(len(name.split()) + 2, len(base)):
            if not base[position].startswith("--"):
                check_end(ctl(*base[:position], text, *base[position + 1 :]))
        for param in COMMANDS[name].params:
            if isinstance(param, click.Option) and not param.is_flag:
                check_end(ctl(*base, f"{param.opts[-1]}={text}"))
