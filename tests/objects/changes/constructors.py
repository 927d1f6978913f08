"""A default changes in a class whose own constructor has a parameter of that name."""

from itertools import product

from tests.objects.changes.descriptors import upgrade_and_roll_back

_SOURCE = """
import collections, dataclasses, raftd

@raftd.storable
{kind}

def attempt(*args, **kwargs):
    try:
        return Account(*args, **kwargs)
    except TypeError:
        return "invalid"

def make(): return [attempt(), attempt(7), attempt(tags=7), attempt(other=7)]

class Root(raftd.Replicated):
    @raftd.replicated
    def open(self): self.accounts = make()
"""
_DATACLASS = """@dataclasses.dataclass
class Account:
    tags: object = dataclasses.field({default})
    def __init__(self, {parameters}): self.tags = tags
"""
_TUPLE = """class Account(collections.namedtuple("Account", "tags", defaults={default})):
    def __new__(cls, {parameters}): return super().__new__(cls, tags)
"""
_KINDS = {"dataclass": _DATACLASS, "named tuple": _TUPLE}
_CHANGES = (
    ("dataclass", "default=1", "default=2"),
    ("dataclass", "default_factory=lambda: 1", "default_factory=lambda: 2"),
    ("named tuple", "[1]", "[2]"),
)
_PARAMETERS = "tags", "*, tags", "tags, **more", "*tags", "**tags", "tags={}", "*, tags={}, **more"


def trials():
    for change, parameters in product(_CHANGES, _PARAMETERS):
        yield f"a constructor takes {parameters}: {change}.", run, (parameters, *change)


def run(parameters, kind, *defaults):
    classes = (
        _KINDS[kind].format(default=default, parameters=parameters.format(number))
        for number, default in enumerate(defaults, 1)
    )
    upgrade_and_roll_back(*(_SOURCE.format(kind=each) for each in classes))
