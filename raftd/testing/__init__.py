"""A cluster in the process of a test; with pytest also the fixture ``raftd_cluster``."""

from typing import TYPE_CHECKING, Any

__all__ = ["Cluster"]

if TYPE_CHECKING:
    from raftd.testing.cluster import Cluster
else:
    # Loaded on first use: pytest imports this package for every project in the environment.
    def __getattr__(name: str) -> Any:
        if name != "Cluster":
            raise AttributeError(f"module 'raftd.testing' has no attribute {name!r}")
        from raftd.testing.cluster import Cluster

        return Cluster
