"""Every fault that a group on loopback allows; other places have more, and lack some."""

from __future__ import annotations

from inspect import isabstract
from typing import Final

from tests.torture import faults, host, membership, timeouts, tolerance, wrong

KINDS: Final[tuple[type[faults.Fault], ...]] = (
    *(
        kind
        for module in (faults, membership, timeouts, tolerance, wrong)
        for kind in vars(module).values()
        if isinstance(kind, type)
        and issubclass(kind, faults.Fault)
        and kind.__module__ == module.__name__
        and not isabstract(kind)
    ),
    *host.kinds(),
)
