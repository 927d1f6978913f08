"""Runs `scenarios.js`, with Node's client etcd3, on three nodes. Start it by ``make etcd3``."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.etcd.servers import running_raftd

HERE = Path(__file__).parent
INSTALLED = Path(sys.prefix) / "etcd3"


def main():
    if not (shutil.which("node") and shutil.which("npm")):
        sys.exit("this needs node and npm; on Debian: apt install nodejs npm")
    INSTALLED.mkdir(exist_ok=True)
    for name in ("package.json", "package-lock.json"):
        shutil.copy(HERE / name, INSTALLED)
    install = ["npm", "ci", "--silent", "--ignore-scripts", "--no-audit", "--no-fund"]
    subprocess.run(install, cwd=INSTALLED, check=True)
    environment = os.environ | {"NODE_PATH": str(INSTALLED / "node_modules")}
    with running_raftd(3) as cluster:
        command = [
            "node",
            HERE / "scenarios.js",
            *(port.address for port in cluster.ports.values()),
        ]
        return subprocess.run(command, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
