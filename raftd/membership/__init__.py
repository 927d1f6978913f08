"""The other members: their addresses, the connections to them, and membership changes."""
