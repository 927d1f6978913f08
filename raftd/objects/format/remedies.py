"""The advice for a value whose type cannot be stored.

The texts are part of results, so each cluster version keeps those that it was released with.
"""

from raftd.objects.format.features import applying


def remedy_for(value: object, *, typed: bool) -> str:
    """Return what to do about ``value``. ``typed``: whether declared classes can be stored."""
    if not typed:
        if isinstance(value, (set, frozenset)):
            return "use a list, or make a raftd.ReplicatedSet an attribute"
        return "use dict, list, str, int, float, bool and None"
    if hasattr(value, "_raftd_marker"):
        return "a replicated object must be directly in an attribute"
    if not applying.features.ignores_caches:
        return (
            "declare its class with raftd.storable; if it belongs to this process, keep it in a"
            " private attribute, and let methods change it only through a callback"
        )
    # Not every private attribute helps: a method that fills a cached property changes it.
    return (
        "declare its class with raftd.storable; if it follows from stored data, compute it at each"
        " use; if it belongs to this process, assign it to a private attribute in __init__, and"
        " let methods change it only through a callback"
    )
