"""What earlier releases wrote and offered, and the tests that today's code still serves it.

recorded/COMMIT/  data directories, backups, a TLS folder, example programs and the public surface
programs/         run under the interpreter of any release; they make the record and read it back
add.py            ``make add-release COMMIT=...`` records one more release
upgrade/          ``make upgrade``: clusters of processes of different releases
"""

from pathlib import Path

RECORDED = Path(__file__).with_name("recorded")
PROGRAMS = Path(__file__).with_name("programs")
ROOT = Path(__file__).parents[2]

RELEASES = sorted(path.name for path in RECORDED.glob("*") if path.is_dir())
"""The commits that were released."""

FIRST, SECOND, THIRD, FOURTH = "8f384db", "5dae991", "1d5127a", "322f611"
"""The commits of 0.1a, 0.1b, 0.2.0 and 0.3.0; man/upgrade.md defines these names."""
