"""Snapshots: their format, and how they are created, sent, received and installed."""
