"""Clients and embedded nodes in the servers that run Python programs: ``make hosts``."""
