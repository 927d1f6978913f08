"""Measures how long the methods of an object take to apply on this member."""

from time import perf_counter


class Costs:
    """The time of one call of each method. It affects only when calls are proposed.

    Attributes:
        seconds: By the method's path; a method that has not run yet is missing.
    """

    def __init__(self) -> None:
        self.seconds: dict[str, float] = {}
        self._since = 0.0

    def start(self) -> None:
        """Note that a command begins."""
        self._since = perf_counter()

    def ran(self, method: str, calls: int = 1) -> None:
        """Charge these calls with the time since the last ones, or since the command began."""
        now = perf_counter()
        each, self._since = (now - self._since) / calls, now
        # It falls slowly, because one cheap call says little about those with other arguments.
        self.seconds[method] = max(each, self.seconds.get(method, 0.0) / 2)
