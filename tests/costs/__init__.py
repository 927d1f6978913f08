"""Searches for the legal request of ``kv`` that holds the event loop longest."""
