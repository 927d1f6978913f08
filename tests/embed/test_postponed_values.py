"""A call stores the initial values that were postponed while a member lacked the object."""

import raftd
from raftd.embed import object_link
from raftd.objects.format.batch import EMPTY_BATCH


def test_they_are_stored_within_the_timeout_of_the_call(start, monkeypatch):
    values = start(raftd.ReplicatedDict)[1]
    values.set("a", 1)
    link, timeouts = values._raftd.state.link, []

    async def propose(command, key, seconds, machine):
        timeouts.append(seconds)

    monkeypatch.setattr(object_link, "initial_values_command", lambda *_: EMPTY_BATCH)
    monkeypatch.setattr(link.access, "propose", propose)
    link._is_postponed, link.timeout = True, 3600
    values.set.options(timeout=60)("a", 2)
    assert max(timeouts) <= 60
