"""Telemetry: log lines, named events and timings."""
