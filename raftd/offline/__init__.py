"""Offline commands: they work on the data of a stopped node, and on backups."""
