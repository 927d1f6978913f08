"""Each number among the settings, at its extremes: it is refused at the start, or a node works."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

import raftd
from raftctl.ports import free_port
from raftd.config.options import OPTIONS, Option
from raftwire import AsyncClient, kv
from raftwire.errors import Code
from raftwire.limits import COUNT_MAX, NUMBER_MAX

EXTREMES = {
    "N": (0, 1, COUNT_MAX, NUMBER_MAX, 2**64),
    "SIZE": (0, 1, NUMBER_MAX, 2**64),
    "DURATION": ("0s", "1ms", "1000000000s", f"{2**64}s"),
}
NUMBERS = [each for each in OPTIONS if each.kind.metavar in EXTREMES and each.name != "node_id"]


async def use(folder: Path, settings: dict[str, Any]) -> None:
    settings = {"heartbeat": 0.004, "election_timeout": 0.02, "state_machine": "kv", **settings}
    peers, socket = {1: f"127.0.0.1:{free_port()}"}, folder / "s"
    try:
        node = raftd.Node(1, peers, data_dir=folder / "data", admin_socket=socket, **settings)
    except raftd.ConfigError:
        return
    async with node, AsyncClient(socket, timeout=60) as client:
        await node.ready(timeout=60)
        refusals = set()
        for key in "abc":
            try:
                await node.propose(kv.put(key, ""), key=key, timeout=60)
            except raftd.AdminError as error:
                refusals.add(error.code)
        assert refusals <= {Code.QUOTA, Code.TOO_LARGE, Code.OVERLOADED}
        assert refusals or await client.kv.count() == 3
        assert (await client.status()).leader == 1
        assert await client.metrics()


@pytest.mark.parametrize("option", NUMBERS, ids=lambda option: option.name)
@pytest.mark.sample(1)
def test_no_value_stops_a_node(option: Option, tmp_path_factory: pytest.TempPathFactory) -> None:
    for value in EXTREMES[option.kind.metavar]:
        print(value)
        asyncio.run(use(tmp_path_factory.mktemp("n"), {option.name: value}))
