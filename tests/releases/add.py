"""Records a release: ``python -m tests.releases.add COMMIT [data] [examples] [surface]``."""

import getpass
import json
import re
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from raftctl.ports import free_port
from tests.releases import PROGRAMS, RECORDED, ROOT
from tests.releases.build import build, clean_environment

ANONYMOUS = ["unshare", "--map-root-user", "--uts", "sh", "-c", 'hostname localhost && exec "$@"']
"""RocksDB writes the name of the host into its tables."""


def run(release, program, *arguments, prefix=()):
    command = [*prefix, release.program("python"), "-B", PROGRAMS / program, *arguments]
    subprocess.run(command, env=clean_environment(), check=True)


def write_json(path, value):
    """Write JSON with one line for each flat object or list, so that changes can be read."""
    flat = re.compile(r'[{\[]\n(?:[^{}\[\]"]|"(?:[^"\\]|\\.)*")*[}\]]')

    def joined(found):
        line = json.dumps(json.loads(found[0]))
        return line if len(line) < 200 else found[0]

    path.write_text(flat.sub(joined, json.dumps(value, indent=1)) + "\n")


def pack(folder, archive):
    """Pack data directories, without logs, owners and anything that names this machine."""
    private = [str(folder.parent), str(ROOT), f"/{getpass.getuser()}/"]
    if len(socket.gethostname()) > 4 and socket.gethostname() != "localhost":
        private.append(socket.gethostname())

    def cleaned(info):
        name = Path(info.name).name
        if name.startswith("LOG") or re.fullmatch(r"\./\d+\.(log|sock.*)", info.name):
            return None
        if info.isfile():
            data = (folder / info.name).read_bytes()
            found = [word for word in private if word.encode() in data]
            assert not found, f"{folder.name}/{info.name} contains {found}"
        info.mtime, info.uid, info.gid, info.uname, info.gname = 0, 0, 0, "", ""
        return info

    with tarfile.open(archive, "w:xz", format=tarfile.GNU_FORMAT) as files:
        files.add(folder, ".", filter=cleaned)


def find(release, name):
    (path,) = (release.source / "man").rglob(name)
    return path


def record_data(release, target):
    with tempfile.TemporaryDirectory(dir="/tmp") as work:
        run(release, "write_data.py", work, find(release, "bank.py"), prefix=[*ANONYMOUS, "sh"])
        shutil.rmtree(target / "data", ignore_errors=True)
        (target / "data").mkdir()
        for report in Path(work).glob("*.json"):
            write_json(target / "data" / report.name, json.loads(report.read_text()))
            pack(report.with_suffix(""), target / "data" / f"{report.stem}.tar.xz")


def example_programs(release):
    """Yield name and text of each program of the manual and the README."""
    for path in sorted((release.source / "man").rglob("*.py")):
        if path.parent.name != "tools":
            yield path.stem, path.read_text()
    for page in sorted((release.source / "man").rglob("*.in")):
        pattern = r'(?s)\.\\" example: (\w+)\n\.Bd -literal\n(.*?)\.Ed\n'
        for name, text in re.findall(pattern, page.read_text()):
            yield f"raft_{name}", text.replace("\\e", "\\")
    for page in [release.source / "README.md", *sorted((release.source / "man").rglob("*.md"))]:
        blocks = re.findall(r"(?s)```python\n(.*?)```", page.read_text())
        stem = page.name.partition(".")[0].lower().replace("-", "_")
        for number, text in enumerate(blocks, 1):
            if re.search(r"(?m)^(import|from) .*\braft", text):
                yield f"{stem}_{number}", text


def record_examples(release, target):
    """Copy the programs; of those that need no node, also what they print."""
    folder = target / "examples"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    seen = set()
    for name, text in example_programs(release):
        if text in seen:  # The pages show the files of man/examples again.
            continue
        seen.add(text)
        # Not .py: formatters and linters must leave them as they were published.
        (folder / f"{name}.py.txt").write_text(text)
        if not re.search(r"\b(raftd|raftwire|etcd3gw|pytest)\b", text):
            # An example may import another.
            command = [release.program("python"), "-B", "-c", text]
            beside = find(release, "bank.py").parent
            printed = subprocess.check_output(command, cwd=beside, env=clean_environment())
            (folder / f"{name}.out").write_bytes(printed)


def record_surface(release, target):
    with tempfile.TemporaryDirectory(dir="/tmp") as work:
        run(release, "surface.py", work, *(str(free_port()) for _ in range(4)))
        sections = json.loads(Path(work, "surface.json").read_text())
    (target / "surface").mkdir(exist_ok=True)
    for name, found in sections.items():
        lines = [f"{json.dumps(key)}: {json.dumps(value)}" for key, value in found.items()]
        (target / "surface" / f"{name}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


PARTS = {"data": record_data, "examples": record_examples, "surface": record_surface}


def main(commit="", *parts):
    if not commit or not PARTS.keys() >= set(parts):
        sys.exit(__doc__)
    release, target = build(commit), RECORDED / commit
    target.mkdir(parents=True, exist_ok=True)
    for part in parts or PARTS:
        PARTS[part](release, target)
    print(f"recorded in {target.relative_to(ROOT)}")


if __name__ == "__main__":
    main(*sys.argv[1:])
