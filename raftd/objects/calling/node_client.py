"""The blocking client that raftd gives to a program with replicated objects."""

from typing import TypeVar

from raftd.objects.format.features import applying, refuse_probe
from raftwire import Client, admin
from raftwire._transport._waits import Waits

T = TypeVar("T")


class NodeClient(Client):
    """Sends nothing while defaults are probed, since a starting node would wait for itself."""

    def _call(self, call: admin.Call[T], waits: Waits, timeout: float | None) -> T:
        if applying.probes_defaults:
            refuse_probe()
        return super()._call(call, waits, timeout)
