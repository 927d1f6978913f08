"""Through a client, a collection that a call has made acts as one of ``__init__``."""

import pytest

import raftd


class Board(raftd.Replicated):
    __slots__ = ("initial", "slot")

    def __init__(self):
        self.empty, self.other = None, raftd.ReplicatedDict()
        self.initial = raftd.ReplicatedSet()

    @raftd.replicated
    def make(self, name):
        setattr(self, name, raftd.ReplicatedSet())

    @raftd.replicated
    def drop(self, name, *value):
        (setattr if value else delattr)(self, name, *value)


@pytest.mark.parametrize("is_remote", [False, True])
def test_it_is_one_object_and_takes_operators_in_place(start, is_remote):
    cluster = start(Board)
    with raftd.ObjectClient(cluster.socket(1)) as client:
        board = client.connect(Board()) if is_remote else cluster[1]
        for name in ("new", "empty", "other", "slot", "_private"):
            board.make(name)
            exec(f"board.{name} |= {{1, 2}}; board.{name} -= {{2}}")
            assert getattr(board, name) is getattr(board, name) == {1}
        with pytest.raises(AttributeError, match="only a replicated method"):
            board.new = board.empty


@pytest.mark.parametrize("is_remote", [False, True])
def test_assigning_one_that_is_gone_raises(start, is_remote):
    cluster = start(Board)
    with raftd.ObjectClient(cluster.socket(1)) as client:
        board = client.connect(Board()) if is_remote else cluster[1]
        for name in ("new", "empty", "other", "slot", "initial"):
            for values in ((), (None,)):
                board.make(name)
                former = getattr(board, name)
                board.drop(name, *values)
                with pytest.raises(AttributeError, match="only a replicated method"):
                    setattr(board, name, former)
