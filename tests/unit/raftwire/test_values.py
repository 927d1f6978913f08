"""Durations, sizes, ids and addresses as text."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest

from raftwire.values import (
    join_address,
    parse_address,
    parse_duration,
    parse_id,
    parse_size,
    split_address,
)

GOOD: list[tuple[Callable[[str], Any], dict[str, Any]]] = [
    (parse_duration, {"500us": 0.0005, "100ms": 0.1, "5s": 5, "5": 5, "2m": 120, "1.5 h": 5400}),
    (parse_size, {"4096": 4096, "512 KiB": 2**19, "64MiB": 2**26, "1kb": 1000}),
    (parse_duration, {".9m": 54, "5.": 5, "1h30m": 5400, "1m 30s": 90, "7d": 604800, "1e3ms": 1}),
    (parse_duration, {"500\u00b5s": 0.0005, "5S": 5, "5sec": 5, "2min": 120, "5 minutes": 300}),
    (parse_size, {"1.5GiB": 3 * 2**29, "10Gi": 10 * 2**30, "64M": 64 * 10**6, "1TiB": 2**40}),
    (parse_size, {"1_000": 1000, ".5KiB": 512, "9007199254740991": 2**53 - 1}),
    (parse_id, {"1": 1, " 7 ": 7, "9007199254740991": 2**53 - 1}),
    (
        parse_address,
        {
            "h:1": "h:1",
            " 10.0.0.4:07001": "10.0.0.4:7001",
            "[fd00::5]:7001": "[fd00::5]:7001",
            "raftd_1.example.:80": "raftd_1.example.:80",
        },
    ),
]
BAD: list[tuple[Callable[[str], Any], list[str]]] = [
    (parse_duration, ["", "soon", "5x", "-1s", "ms", "5M", "1e9", "99999999h", "nan", "٣s"]),
    (parse_size, ["", "-1", "1.5", "3XiB", "1,5GiB", "9999TiB", "9" * 5000]),
    (parse_duration, ["1,5s", "30m1h", "1m1m", "1m30", "."]),
    (parse_address, ["http://h:1", ":7080"]),
    (parse_id, ["", "0", "-1", "x", "1,2", "9007199254740992", "1_0", "\u0661", "9" * 5000]),
    (
        parse_address,
        [
            "h",
            ":1",
            "h:",
            "h:0",
            "h:65536",
            "h:x",
            "fd00::5:1",
            "[fd00]:1",
            "a b:1",
            "127.0.0..1:1",
            "10.0.0.300:1",
            "a..b:1",
            "h\x00:1",
            f"{'x' * 64}:1",
        ],
    ),
]


@pytest.mark.parametrize(
    ("parse", "text", "value"), [(p, text, v) for p, all_ in GOOD for text, v in all_.items()]
)
def test_valid_input_is_accepted(parse: Callable[[str], Any], text: str, value: Any) -> None:
    assert parse(text) == pytest.approx(value)


@pytest.mark.parametrize(("parse", "text"), [(p, text) for p, all_ in BAD for text in all_])
def test_invalid_input_is_refused(parse: Callable[[str], Any], text: str) -> None:
    with pytest.raises(ValueError, match=re.escape(repr(text))):
        parse(text)


@pytest.mark.parametrize("address", ["10.0.0.1:1", "node-1:7001", "[::1]:80", "[fe80::1%eth0]:80"])
def test_joining_undoes_splitting(address: str) -> None:
    assert join_address(*split_address(address)) == address
