"""The keys beside the tag of a stored instance, which earlier releases pass over."""

from typing import Final

NAMES: Final = "$raftd.names"
"""The flags of a combination, and a number for its other bits. The data is then not used."""
VERSION: Final = "$raftd.version"
"""The version of the hooks, unless it is 1."""
CARRIED: Final = "$raftd.carried"
"""In an argument: the JSON text of the fields that the caller's class lacks."""
EXACT: Final = "$raftd.exact"
"""The hooks that wrote it gave the same data again after reading it."""
