"""Generates the code of raftd/etcd/proto/etcd.proto: ``python -m tests.etcd.generate``."""

import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
UNCHECKED = "# mypy: ignore-errors\n"
PROTO = Path("raftd/etcd/proto/etcd.proto")


def generated() -> dict[Path, str]:
    """Return the text of each generated file, changed to use a descriptor pool of its own."""
    with tempfile.TemporaryDirectory() as folder:
        outputs = [f"--python_out={folder}", f"--pyi_out={folder}"]
        protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I", "."]
        subprocess.run([*protoc, *outputs, PROTO], cwd=ROOT, check=True)
        names = [PROTO.with_name(f"etcd_pb2.{suffix}") for suffix in ("py", "pyi")]
        files = {ROOT / name: (folder / name).read_text() for name in names}
    shared, own = "_descriptor_pool.Default()", "_descriptor_pool.DescriptorPool()"
    return {path: UNCHECKED + text.replace(shared, own) for path, text in files.items()}


if __name__ == "__main__":
    for path, text in generated().items():
        path.write_text(text)
