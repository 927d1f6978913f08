"""Runs a target with its seeds and corpus, and then with damaged input for a given time."""

from __future__ import annotations

import hashlib
import math
import random
import time
from dataclasses import dataclass, field
from typing import Final

from tests.fuzz.target import CORPUS, Target
from tests.fuzz.targets import inputs

_TRIES_MAX: Final = 400
"""How often an input is tried again to shorten it."""
_FINDINGS_MAX: Final = 10
"""A run ends after this many kinds of findings."""


@dataclass
class Outcome:
    """The result of one target."""

    name: str
    executions: int = 0
    accepted: int = 0
    refused: int = 0
    seconds: float = 0.0
    findings: list[tuple[bytes, BaseException]] = field(default_factory=list)
    kinds: set[str] = field(default_factory=set)
    """The kinds of findings so far; each is reported once."""

    def line(self) -> str:
        """Return the result as text."""
        rate = self.executions / self.seconds if self.seconds else 0.0
        return (
            f"{self.name}: {self.executions} executions in {self.seconds:.0f} s ({rate:.0f}/s), "
            f"{self.accepted} accepted, {self.refused} refused, {len(self.findings)} findings"
        )


def run(target: Target, seed: int, seconds: float, damaged: float = math.inf) -> Outcome:
    """Run a target with its seeds and its corpus, and then with damaged input.

    Args:
        target: The target; the caller closes it.
        seed: The seed of the damage.
        seconds: The maximum time.
        damaged: The maximum number of damaged inputs.
    """
    outcome = Outcome(target.name)
    rng = random.Random(f"{target.name} {seed}")
    pool = target.seeds() + target.kept()
    began = time.monotonic()
    for data in pool:
        _try(target, data, outcome)
    damaged += len(pool)
    while (
        time.monotonic() - began < seconds
        and outcome.executions < damaged
        and len(outcome.findings) < _FINDINGS_MAX
    ):
        _try(target, inputs(target, rng, pool), outcome)
    outcome.seconds = time.monotonic() - began
    outcome.accepted, outcome.refused = target.accepted, target.refused
    return outcome


def _try(target: Target, data: bytes, outcome: Outcome) -> None:
    outcome.executions += 1
    try:
        target.run(data)
    except Exception as error:
        kind = kind_of(error)
        if kind not in outcome.kinds:
            outcome.kinds.add(kind)
            outcome.findings.append((shrunk(target, data, kind), error))


def kind_of(error: BaseException) -> str:
    """Return the type of an exception and the place where it was raised."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    where = f"{trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}" if trace else "?"
    return f"{type(error).__name__} at {where}"


def shrunk(target: Target, data: bytes, kind: str) -> bytes:
    """Return a shorter input that causes the same kind of finding."""
    tries = 0
    size = max(1, len(data) // 2)
    while size and tries < _TRIES_MAX:
        at = 0
        while at < len(data) and tries < _TRIES_MAX:
            tries += 1
            shorter = data[:at] + data[at + size :]
            if _kind(target, shorter) == kind:
                data = shorter
            else:
                at += size
        size //= 2
    return data


def _kind(target: Target, data: bytes) -> str:
    try:
        target.run(data)
    except Exception as error:
        return kind_of(error)
    return ""


def keep(name: str, data: bytes) -> str:
    """Add an input to the corpus; return its path."""
    folder = CORPUS / name
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / hashlib.sha256(data).hexdigest()[:12]
    path.write_bytes(data)
    return str(path)
