"""A default that contains a declared class means the same to all members while both change."""

import pytest

from tests.objects.changes import histories, kinds, places
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.histories import KINDS, History

pytestmark = pytest.mark.usefixtures("declared")

_HOLDS = {"i": "Inner()"}
_HISTORIES = {
    "an inner field returns with another default": [
        _HOLDS | {"x": "1"},
        _HOLDS,
        _HOLDS | {"x": "2"},
    ],
    "a rollback after an inner field has changed and gone": [
        {"x": "1"},
        {"x": "2"},
        {},
        _HOLDS,
        {},
    ],
    "a field goes while its class gains one": [_HOLDS, {"x": "1"}],
    "a field returns while its class gains one": [_HOLDS, {}, _HOLDS | {"x": "1"}],
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", _HISTORIES)
@pytest.mark.sample(1)
def test_members_agree(kind, name):
    first, *later = _HISTORIES[name]
    history = History(kind, True, first)
    for release in later:
        history.roll_out(release)


@pytest.mark.long
def test_a_returning_factory_and_a_changed_default_inside_it_take_two_releases():
    first = _HOLDS | {"x": "1"}
    constant, made = (History(KINDS[0], has_factories, first) for has_factories in (False, True))
    constant.roll_out({"x": "2"})
    constant.roll_out(first)
    made.roll_out({"x": "2"})
    with pytest.raises(Refused, match=r"Item\.i is new, .* Inner\.x; run one change"):
        made.roll_out(first)
    made.roll_out({"x": "1"})
    made.roll_out(first)


def test_the_factory_of_a_field_that_is_not_an_argument_changes():
    inner = kinds.record("dataclass", [kinds.Field("a"), kinds.Field("b", "0")], name="Inner")

    def release(number):
        field = kinds.Field("b", factory=f"lambda: Inner({number}), init=False")
        item = kinds.record("dataclass", [kinds.Field("a"), field])
        return "\n".join([inner, item, places.source("list")])

    cluster = Cluster(release(1))
    for node in cluster.nodes:
        node.start(Program(release(2)), node.checkpoint())
        cluster.prepare(node)
        cluster.call(node, "make", 1)
    assert [item.b.a for item in cluster.nodes[-1].root.held] == [1, 1, 2]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.sample(1)
def test_generated_histories(seed):
    histories.run(seed)
