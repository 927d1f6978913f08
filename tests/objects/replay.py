"""Applies recorded logs in a process that differs from this one, and compares the digests.

It differs in its hash seed, Decimal context, time zone and stack, and optionally in its Python or
release of raftd.
"""

import decimal
import logging
import os
import pickle
import subprocess
import sys
import threading
from pathlib import Path

# Last on the path, so that a release finds its own raftd.
_START = "import sys; sys.path.append({!r}); from tests.objects.replay import main; main()"


def differences(recordings, python=sys.executable, hash_seed=1):
    """Return a line for each recording that gives other digests under this interpreter."""
    root = str(Path(__file__).parents[2])
    finished = subprocess.run(
        [python, "-P", "-c", _START.format(root)],
        input=pickle.dumps([vars(recording) for recording in recordings]),
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed), "TZ": "Asia/Tokyo"},
        stdout=subprocess.PIPE,
        check=True,
    )
    return finished.stdout.decode().splitlines()


def _replay(seed, source, cluster_version, features, commands, digests):
    import raftd
    from tests.objects import programs
    from tests.objects.members import GeneratedMember

    member = GeneratedMember(programs.load(source, raftd), cluster_version, "types" in features)
    for command, digest in zip(commands, digests, strict=True):
        result = member.apply(command).result
        if member.digest != digest:
            print(f"seed {seed}: {command[:200]} gives {result[:300]}, and another digest")
            return


def main():
    def replay_all():
        decimal.setcontext(decimal.Context(prec=3, rounding=decimal.ROUND_DOWN, capitals=0))
        for recording in recordings:
            try:
                _replay(**recording)
            except Exception as error:
                print(f"seed {recording['seed']}: {error!r}")

    logging.disable()
    recordings = pickle.load(sys.stdin.buffer)
    threading.stack_size(4 << 20)
    thread = threading.Thread(target=replay_all)
    thread.start()
    thread.join()
