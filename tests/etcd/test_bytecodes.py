"""The work of the client port for a short request does not creep up."""

import asyncio

from tests.etcd.bytecodes import measure
from tests.harness.bytecodes import check_count

BYTECODES = {
    "put": 1720,
    "put-lease": 1800,
    "get": 1930,
    "delete": 1960,
    "txn": 3420,
    "keepalive": 2450,
}
"""Of the front ends for one request in JSON. `python -m tests.etcd.bytecodes --top 30` shows where
they are."""


def test_a_short_request_in_json_stays_within_its_bytecodes(short_dir):
    costs = asyncio.run(measure(short_dir, ["json"], BYTECODES))
    for name, expected in BYTECODES.items():
        counts = costs["json", name]
        check_count(counts.total(), expected, f"{name}: {counts.most_common(15)}")
