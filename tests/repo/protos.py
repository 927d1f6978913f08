"""Generates the code of all .proto files: ``python -m tests.repo.protos PYTHON``.

protobuf runs the code of an older compiler, but never that of a newer one. So the modules come from
a compiler below the lowest supported version, which PYTHON has: its package needs an old protobuf,
and has no build for Python 3.13. The stubs are never run, and come from the compiler of the tests.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
ETCD = ROOT / "raftd/etcd/proto/etcd.proto"
PROTOS = [*sorted((ROOT / "common").glob("*/proto/*.proto")), ETCD]


def beside(proto: Path, suffix: str) -> Path:
    """Return the path of a generated file."""
    return proto.with_name(f"{proto.stem}_pb2.{suffix}")


def compiled(proto: Path, option: str, python: str = sys.executable) -> bytes:
    """Return the one file that the compiler writes; ``{}`` in its option is a folder."""
    source_root = ROOT if proto == ETCD else ROOT / "common"
    with tempfile.TemporaryDirectory() as folder:
        arguments = ["-I", ".", option.format(folder), proto.relative_to(source_root)]
        subprocess.run([python, "-m", "grpc_tools.protoc", *arguments], cwd=source_root, check=True)
        (written,) = filter(Path.is_file, Path(folder).rglob("*"))
        return written.read_bytes()


def generated(proto: Path, suffix: str, python: str = sys.executable) -> str:
    """Return the text of a module (``py``) or a stub (``pyi``)."""
    option = "--python_out={}" if suffix == "py" else "--pyi_out={}"
    text = compiled(proto, option, python).decode()
    if proto != ETCD:
        return text
    # A pool of its own, because a client of etcd in the same process has the same names.
    text = text.replace("_descriptor_pool.Default()", "_descriptor_pool.DescriptorPool()")
    return "# mypy: ignore-errors\n" + text


if __name__ == "__main__":
    for each in PROTOS:
        beside(each, "py").write_text(generated(each, "py", str(Path(sys.argv[1]).absolute())))
        beside(each, "pyi").write_text(generated(each, "pyi"))
