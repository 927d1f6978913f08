"""The work of the client port for a short request does not creep up."""

import asyncio

from tests.etcd.bytecodes import measure

BYTECODES_MAX = {
    "put": 1500,
    "put-lease": 1590,
    "get": 1910,
    "delete": 1710,
    "txn": 3230,
    "keepalive": 2500,
}
"""Of the front ends for one request in JSON, with Python 3.11; later versions need fewer. Lower
these when the code gets cheaper. `python -m tests.etcd.bytecodes --top 30` shows where they are."""


def test_a_short_request_in_json_stays_within_its_bytecodes(short_dir):
    costs = asyncio.run(measure(short_dir, ["json"], BYTECODES_MAX))
    for name, most in BYTECODES_MAX.items():
        counts = costs["json", name]
        assert most / 2 < counts.total() <= most, (name, counts.most_common(15))
