"""A new instance without a recorded field has its present default, not that of older rows."""

import pytest

import raftd
from raftctl.ports import free_port
from tests.objects.changes import omitted, round_trips
from tests.objects.changes.cluster import Program
from tests.objects.trials import each_trial

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(3)
@each_trial(omitted, "tuple, on 3 .*(required|written back)", "named tuple: .*(constant|exported)")
def test_new_and_stored_values_after_a_removal(trial, arguments):
    trial(*arguments)


@pytest.mark.sample(2)
@each_trial(omitted)
def test_every_kind_of_class_and_history(trial, arguments):
    trial(*arguments)


def test_arguments_and_results_of_reads(short_dir):
    *earlier, last = omitted.sources("named tuple", "required")
    place = short_dir, f"127.0.0.1:{free_port()}"
    for source in earlier:
        root = Program(source).module.Root()
        with round_trips.node_of(raftd.BlockingNode, root, *place) as node:
            node.ready()
    module = Program(last).module
    with (
        round_trips.node_of(raftd.BlockingNode, root := module.Root(), *place) as node,
        raftd.ObjectClient(f"{short_dir}/socket") as client,
    ):
        node.ready()
        for each in root, client.connect(module.Root(), "root"):
            with pytest.raises(ValueError, match="Item") as raised:
                each.fail()
            for item in module.Item(1), each.make(), raised.value.args[0]:
                assert each.others(item) == []
                assert each.known.contains.blocking(item)
