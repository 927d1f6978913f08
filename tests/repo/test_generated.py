"""The generated code of the .proto files is up to date, and runs with every supported protobuf."""

from __future__ import annotations

import re
import tomllib
from importlib import import_module, metadata
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto, FileDescriptorSet

from tests.repo.protos import PROTOS, beside, compiled, generated
from tests.repo.tree import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

each_proto = pytest.mark.parametrize("proto", PROTOS, ids=lambda path: path.name)


def test_the_proto_files_are_found() -> None:
    names = {path.name for path in PROTOS}
    assert {"eraftpb.proto", "peer.proto", "admin.proto", "kv.proto", "etcd.proto"} <= names


def test_the_compiler_of_the_stubs_is_the_pinned_one() -> None:
    pins = PROJECT["optional-dependencies"]["dev"]
    assert f"grpcio-tools=={metadata.version('grpcio-tools')}" in pins


@each_proto
def test_the_stub_is_up_to_date(proto: Path) -> None:
    assert beside(proto, "pyi").read_text() == generated(proto, "pyi"), "run `make proto`"


def _forget_json_names(message: DescriptorProto) -> None:
    for field in message.field:
        field.ClearField("json_name")
    for nested in message.nested_type:
        _forget_json_names(nested)


@each_proto
def test_the_module_is_up_to_date(proto: Path) -> None:
    """A module only loads its descriptor, and that is the same from every compiler."""
    (source,) = FileDescriptorSet.FromString(compiled(proto, "--descriptor_set_out={}/set")).file
    module = import_module(source.name.removesuffix(".proto").replace("/", ".") + "_pb2")
    loaded = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
    for message in (*source.message_type, *loaded.message_type):
        _forget_json_names(message)
    assert loaded == source, "run `make proto`"


@each_proto
def test_the_module_is_from_no_later_compiler_than_the_lowest_protobuf(proto: Path) -> None:
    (lowest,) = re.findall(r"protobuf>=([\d.]+)", " ".join(PROJECT["dependencies"]))
    (compiler,) = re.findall(r"Protobuf Python Version: (.+)", beside(proto, "py").read_text())
    assert [*map(int, compiler.split("."))] <= [*map(int, lowest.split("."))]


@each_proto
def test_no_field_is_a_python_keyword(proto: Path) -> None:
    assert "**kwargs" not in beside(proto, "pyi").read_text()
