"""A method gets the recorded default of a field that the constructor does not take."""

import pytest

from tests.objects.changes import hidden_defaults, kinds
from tests.objects.changes.cluster import Cluster, Program, Refused

pytestmark = pytest.mark.usefixtures("declared")

_OWN_CONSTRUCTOR = """
@raftd.storable
@dataclasses.dataclass
class Job:
    retries: int = {}

    def __init__(self, **given):
        for field in dataclasses.fields(self):
            setattr(self, field.name, given.get(field.name, field.default))

class Root(raftd.Replicated): pass
"""


@pytest.mark.parametrize("case", [case for _, _, case in hidden_defaults.trials()], ids=str)
@pytest.mark.sample(1)
def test_members_start_and_agree(case):
    hidden_defaults.upgrade_and_roll_back(*case)


def test_a_constructor_of_the_program_must_take_the_field():
    node = Cluster(kinds.HEAD + _OWN_CONSTRUCTOR.format(3)).nodes[0]
    with pytest.raises(Refused, match="a parameter"):
        node.start(Program(kinds.HEAD + _OWN_CONSTRUCTOR.format(5)), node.checkpoint())
