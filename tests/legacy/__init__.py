"""Data of release 8f384db, written by that release's own code and opened by today's."""
