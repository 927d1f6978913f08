"""Replicated objects: Python objects whose methods run on every member."""
