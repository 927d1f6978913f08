"""Marks of tests; apart from `power`, whose file servers should start without pytest."""

from functools import cache

from tests.harness.needs import needs
from tests.torture import power

needs_fuse = needs("libfuse3", why_not=cache(power.missing))
