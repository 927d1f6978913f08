"""Tells whether the cores are idle, which a virtual machine cannot see in any other way.

While another machine uses the same physical core, all code takes up to twice the processor time.
"""

import math
import time
from collections.abc import Callable

_SLOWDOWN_MAX = 1.25
_ATTEMPTS = 5
_SAMPLES_MAX = 3000
"""How long it waits for an idle core: some minutes."""


def _loop_seconds() -> float:
    started = time.thread_time()
    sum(n * n for n in range(1_000_000))
    return time.thread_time() - started


class Pace:
    """Compares the time of a fixed loop with the shortest that it has seen."""

    def __init__(self, loop_seconds: Callable[[], float] = _loop_seconds) -> None:
        self._loop_seconds, self._shortest = loop_seconds, math.inf

    def is_disturbed(self) -> bool:
        seconds = self._loop_seconds()
        self._shortest = min(self._shortest, seconds)
        return seconds > _SLOWDOWN_MAX * self._shortest

    def on_idle_core(self, measure: Callable[[], float], aim: float) -> float:
        """Return a cost. One above the aim is measured again only if the loop was slow too."""
        for _ in range(_ATTEMPTS - 1):
            cost = measure()
            if not self.is_disturbed() or cost <= aim:
                return cost
            print(
                f"  {cost * 1000:4.0f} ms on a core that was not idle; measuring again", flush=True
            )
            for _ in range(_SAMPLES_MAX):
                if not self.is_disturbed():
                    break
        return measure()
