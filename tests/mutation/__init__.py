"""Tests of the tests: planted bugs and random mutations that they must detect."""
