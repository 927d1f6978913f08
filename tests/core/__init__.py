"""Tests of the library `raft` on several nodes: conformance, the paper, data-driven scripts."""
