"""A node's settings: the table of options, and how they are loaded and reloaded."""
