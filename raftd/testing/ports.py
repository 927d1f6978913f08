"""The name under which release 0.3.0 had `ReservedPort`."""

from raftwire._transport._ports import ReservedPort

__all__ = ["ReservedPort"]
