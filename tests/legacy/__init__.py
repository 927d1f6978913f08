"""Data of release 0.1a, written by that release's own code and opened by today's."""
