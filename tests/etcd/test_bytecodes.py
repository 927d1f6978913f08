"""The work of the client port for a short request does not creep up."""

import asyncio

from tests.etcd.bytecodes import measure
from tests.harness.bytecodes import check_count

BYTECODES = {
    "put": 1790,
    "put-lease": 1860,
    "get": 1920,
    "delete": 2010,
    "txn": 3350,
    "keepalive": 2560,
}
"""Of the front ends for one request in JSON. `python -m tests.etcd.bytecodes --top 30` shows where
they are."""


def test_a_short_request_in_json_stays_within_its_bytecodes(short_dir):
    costs = asyncio.run(measure(short_dir, ["json"], BYTECODES))
    for name, expected in BYTECODES.items():
        counts = costs["json", name]
        check_count(counts.total(), expected, f"{name}: {counts.most_common(15)}")
