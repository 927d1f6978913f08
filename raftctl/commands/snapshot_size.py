"""The warning that the state is outgrowing the largest snapshot that a member accepts."""

from raftctl.output import format_bytes
from raftwire.limits import SNAPSHOT_BYTES_MAX


def near_limit(size: int) -> str:
    """Return the warning for a snapshot above three quarters of the limit; else an empty string."""
    if size <= SNAPSHOT_BYTES_MAX * 3 // 4:
        return ""
    return (
        f"a snapshot of the state takes {format_bytes(size)}; above"
        f" {format_bytes(SNAPSHOT_BYTES_MAX)} no member can be added or catch up from one"
    )
