"""Unpacks the project's own tar archives."""


def extract(archive, folder):
    """Extract all files with their modes, which are part of recorded data."""
    # Not the argument `filter`, which Python lacks before 3.11.4; Debian 12 has 3.11.2.
    archive.extraction_filter = lambda member, _: member
    archive.extractall(folder)
