"""The choice among the versions of a class's hooks."""

from fractions import Fraction
from http import HTTPStatus

import pytest

import raftd
from raftd.objects.format.codec import Unstorable, decode, encode
from raftd.objects.format.features import features_at, using

pytestmark = pytest.mark.usefixtures("declared")


class Box:
    def __init__(self, content, label=""):
        self.content, self.label = content, label


def test_an_earlier_decode_does_not_change_the_value():
    raftd.storable(Box, encode=vars, decode=lambda data: Box(data.pop("content", 0), **data))
    raftd.storable(Box, version=2, encode=vars, decode=lambda data: Box(**data))
    box = Box(5)
    assert decode(encode(box, "")).content == box.content == 5


@pytest.mark.parametrize("content", [Fraction(1, 3), HTTPStatus.OK])
def test_a_version_is_tried_on_the_stored_bytes(content):
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    raftd.storable(
        Box, version=2, encode=lambda box: repr(box.content), decode=lambda _: Box(content)
    )
    assert decode(encode(Box(content), "")).content is content


def test_nested_values_do_not_cost_exponentially():
    written, depth = [], 10

    def write(box):
        written.append(box)
        return [box.content, box.label]

    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    raftd.storable(Box, version=2, encode=write, decode=lambda data: Box(*data))
    box = None
    for _ in range(depth):
        box = Box(box)
    with using(features_at(4)):
        assert b"version" not in encode(box, "")
    assert len(written) < depth**3


def test_only_the_inner_value_gets_the_version_that_it_needs():
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    raftd.storable(Box, version=2, encode=vars, decode=lambda data: Box(**data))
    box = Box(Box(1, "inner"))
    assert encode(box, "").count(b"version") == 1
    with using(features_at(3)), pytest.raises(Unstorable, match="needs cluster version 4"):
        encode(box, "")
    with using(features_at(3)):
        assert b"version" not in encode(Box(Box(1)), "")
