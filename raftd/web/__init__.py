"""The HTTP server, and the probes, metrics and live page that it serves."""
