"""A time limit for a wait that only a leader can end."""

from raftd.consensus.loop import RaftLoop


class TermDeadline:
    """A deadline that all waits in one term share. Each new leader gets the whole time again."""

    def __init__(self) -> None:
        self._term, self._deadline = -1, 0.0

    def get(self, node: RaftLoop, elections: float) -> float:
        """Return the loop time that is ``elections`` timeouts after this term's first call."""
        if self._term != node.raft.term:
            self._term = node.raft.term
            self._deadline = node.loop.time() + elections * node.election_timeout
        return self._deadline
