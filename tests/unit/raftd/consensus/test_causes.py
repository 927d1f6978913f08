"""The list of causes is complete."""

import inspect
import re

from raftd.consensus import causes, health, tolerance
from raftd.consensus.causes import Cause


def test_every_cause_is_reported_and_has_one_sentence_of_meaning():
    source = "".join(map(inspect.getsource, (causes, health, tolerance)))
    reported = set(re.findall(r"Cause\.([A-Z_]+)", source))
    assert reported == set(Cause.__members__)
    for cause in Cause:
        assert Cause(cause.name.lower()) is cause
        assert re.fullmatch(r"[A-Z][^.]+\.", cause.meaning)
