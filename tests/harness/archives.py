"""Unpacks the project's own tar archives."""


def extract(archive, folder):
    """Extract all files with their modes, which are part of recorded data."""
    archive.extractall(folder, filter="fully_trusted")
