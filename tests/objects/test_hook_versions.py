"""The choice among the versions of a class's hooks."""

import enum
import math
from collections import OrderedDict
from dataclasses import make_dataclass
from datetime import date
from fractions import Fraction
from http import HTTPStatus

import pytest

import raftd
from raftd.objects.format.carried import Carried, carry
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


@pytest.mark.parametrize("leaf", [None, "legacy"])
def test_nested_values_do_not_cost_exponentially(leaf):
    written, depth = [], 10

    def write(box):
        written.append(box)
        if box.content == "legacy":
            raise ValueError(box.content)
        return [box.content, box.label]

    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    raftd.storable(Box, version=2, encode=write, decode=lambda data: Box(*data))
    box = leaf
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


class Undeclared(enum.Enum):
    EUR, USD = 1, 2


def test_a_part_that_no_version_can_store_is_not_dropped():
    raftd.storable(Box, encode=lambda box: box.content, decode=lambda n: Box(n, Undeclared.EUR))
    raftd.storable(Box, version=2, encode=vars, decode=lambda data: Box(**data))
    assert decode(encode(Box(5, Undeclared.EUR), "")).content == 5
    with pytest.raises(Unstorable, match="Undeclared"):
        encode(Box(5, Undeclared.USD), "")


@pytest.mark.parametrize(
    "content", ["n/a", math.nan, {"at": [date.min, {1, 9}, b"x"]}, Box("n/a"), OrderedDict(a=1)]
)
def test_a_value_on_which_the_newest_encode_fails_keeps_its_version(content):
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    stored = encode(Box(content), "")
    raftd.storable(
        Box, version=2, encode=lambda box: [int(box.content), box.label], decode=lambda d: Box(*d)
    )
    assert encode(Box(content), "") == encode(decode(stored), "") == stored
    with pytest.raises((ValueError, TypeError), match="int"):
        encode(Box(content, "would be lost"), "")


@pytest.mark.parametrize("slots", [False, True])
def test_a_carried_field_does_not_need_the_newest_version(slots):
    job = raftd.storable(make_dataclass("Job", ["id"], slots=slots))
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    box = Box(carry(job(1), Carried({"priority": 5}, {})))
    sent = encode(box, "")
    raftd.storable(Box, version=2, encode=vars, decode=lambda data: Box(**data))
    assert encode(box, "") == sent
