"""A default factory that uses a replicated object is not a constant, and delays no start."""

from dataclasses import dataclass, field

import pytest

import raftd
from raftd.objects.format.codec import own_schema
from tests.objects.changes import factories

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.parametrize("read", factories.READS)
def test_a_method_gets_the_present_value(read):
    factories.restart("dataclass", read)


def test_a_factory_of_pydantic_gets_the_present_value():
    factories.restart("pydantic model", "root.count")


def test_making_a_schema_sends_no_request(declared, tmp_path, monkeypatch):
    """A `SharedNode` would wait for the node that it is starting."""
    with raftd.ObjectClient(tmp_path / "socket") as client:
        ids, sent = client.connect(raftd.ReplicatedCounter(), "ids"), []
        monkeypatch.setattr(client._blocking, "call", sent.append)

        @raftd.storable
        @dataclass
        class Job:
            id: int = field(default_factory=ids.add)

        assert own_schema(declared["Job"]).parts["id"].default is None
        assert not sent
