"""The generated code of the .proto files is up to date."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest

from tests.repo.tree import ROOT

COMMON = ROOT / "common"
PROTOS = sorted(path.relative_to(COMMON) for path in COMMON.rglob("*.proto"))
PROTOC = [sys.executable, "-m", "grpc_tools.protoc"]


def test_the_proto_files_are_found() -> None:
    names = {path.name for path in PROTOS}
    assert {"eraftpb.proto", "peer.proto", "admin.proto", "kv.proto"} <= names


def test_the_compiler_is_the_pinned_one() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    pins = project["project"]["optional-dependencies"]["dev"]
    assert f"grpcio-tools=={metadata.version('grpcio-tools')}" in pins


@pytest.mark.parametrize("proto", PROTOS, ids=str)
def test_generated_code_is_up_to_date(proto: Path, tmp_path: Path) -> None:
    subprocess.run(
        [*PROTOC, "-I", ".", f"--python_out={tmp_path}", f"--pyi_out={tmp_path}", str(proto)],
        cwd=COMMON,
        check=True,
        timeout=60,
    )
    for suffix in ("_pb2.py", "_pb2.pyi"):
        name = proto.with_name(proto.stem + suffix)
        assert (COMMON / name).read_text() == (tmp_path / name).read_text(), (
            f"{name} does not match {proto}: run `make proto`"
        )


@pytest.mark.parametrize("proto", PROTOS, ids=str)
def test_no_field_is_a_python_keyword(proto: Path) -> None:
    stub = (COMMON / proto.with_name(proto.stem + "_pb2.pyi")).read_text()
    assert "**kwargs" not in stub, f"{proto} has a field whose name is a Python keyword"
