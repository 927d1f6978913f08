"""`make test` says which tests it skips for lack of a program or a library."""

import re
import subprocess
import sys

import pytest

from tests.repo.tree import ROOT

ON_A_BARE_HOST = """
import ctypes.util, shutil
from tests.harness import needs
ctypes.util.find_library = shutil.which = lambda name: None
needs.main()
"""


@pytest.mark.parametrize(
    ("tests", "name", "package"),
    [
        ("tests/torture/test_store_power.py", "libfuse3", "fuse3"),
        ("tests/daemon/storage/test_disks.py", "strace", "strace"),
    ],
)
def test_the_package_that_tests_of_disk_faults_lack_is_named(tests, name, package):
    command = [sys.executable, "-c", ON_A_BARE_HOST, tests]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert re.match(rf"== \d+ tests are skipped: {name} \(\d+\) not installed", done.stdout)
    assert done.stdout.endswith(f"apt install {package}\n")
