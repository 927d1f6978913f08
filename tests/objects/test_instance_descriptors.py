"""A descriptor of a replicated class may fail when it is fetched from the class."""

import pytest

import raftd
from tests.objects.test_former_values import Holder

pytestmark = pytest.mark.usefixtures("declared")


class Field:
    def __init__(self, key):
        self.key = key

    def __get__(self, instance, kind):
        return vars(instance)[self.key]

    def __set__(self, instance, value):
        vars(instance)[self.key] = value

    def __delete__(self, instance):
        del vars(instance)[self.key]


@pytest.mark.parametrize(("name", "key"), [("size", "count"), ("_size", "_size")])
def test_a_constructor_assigns_it_and_a_call_uses_it(member, name, key):
    def init(self):
        self.items = raftd.ReplicatedDict()  # From here on, assignments are checked.
        setattr(self, name, 3)

    body = {name: Field(key), "__init__": init}
    assert member(type("Root", (Holder,), body), 4).call("seen", name) == "3"


def test_the_program_deletes_one_with_a_shared_part(member):
    class Root(Holder):
        _outer = Field("_outer")

    root = member(Root, 4).root
    del root._outer
    assert "_outer" not in vars(root)
