"""A signal handler of the host program may raise in the middle of a turn."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from raft import Config, MemStorage, RawNode
from raftd.config.daemon_config import load
from raftd.consensus.loop import RaftLoop
from raftd.consensus.ready import Driver


@pytest.mark.parametrize("interruption", [KeyboardInterrupt, SystemExit])
def test_an_interrupted_write_stops_the_node_and_reaches_the_program(interruption):
    raw = RawNode(Config(id=1), MemStorage.new_with_conf_state(([1], [])))
    soon, owner = [], MagicMock()
    node = RaftLoop(
        load({"node_id": "1", "peers": "1=127.0.0.1:7001"}, {}),
        raw,
        Driver(raw, MagicMock(side_effect=interruption)),
        sync=lambda: None,
        network=MagicMock(),
        owner=owner,
        incarnation=1,
        log=MagicMock(),
        loop=SimpleNamespace(time=lambda: 1.0, call_soon=soon.append),
    )
    node.call(raw.campaign)
    with pytest.raises(interruption):
        soon.pop()()
    assert node.failed
    (error,) = owner.failed.call_args.args
    assert f"{interruption.__name__} interrupted node 1" in str(error)
