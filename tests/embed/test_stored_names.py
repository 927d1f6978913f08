"""Names that enter results and digests are those of 0.2.0, wherever the code lives."""

import pickle

import pytest

import raftd
from raftd.objects.format.codec import Unstorable
from raftd.objects.format.failures import describe, rebuild

NAMES = [
    (Unstorable, "raftd.objects.codec"),
    (raftd.MethodFailed, "raftd.objects.failures"),
    (raftd.QueueEmpty, "raftd.objects.queue"),
    (raftd.ChangesLost, "raftd.objects.watch"),
]


@pytest.mark.parametrize(("kind", "module"), NAMES)
def test_an_exception_is_recorded_and_found_under_its_released_name(kind, module):
    details = describe(kind.__new__(kind, "text"))
    assert (details["module"], details["class"]) == (module, kind.__name__)
    assert isinstance(rebuild(kind.__name__, "text", details), kind)


@pytest.mark.parametrize("kind", [kind for kind, _ in NAMES])
def test_an_exception_class_can_be_sent_to_another_process(kind):
    assert pickle.loads(pickle.dumps(kind)) is kind


@pytest.mark.parametrize(
    ("kind", "module"),
    [(raftd.Delivery, "raftd.objects.delivery"), (raftd.Change, "raftd.objects.watch")],
)
def test_a_value_is_pickled_under_its_released_name(kind, module):
    value = kind(*range(len(kind._fields)))
    pickled = pickle.dumps(value, protocol=2)
    assert f"c{module}\n{kind.__name__}\n".encode() in pickled
    assert pickle.loads(pickled) == value
