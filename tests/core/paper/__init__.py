"""Tests of the figures of the Raft paper."""
