"""Scenarios written as text files, see `tests.harness.datadriven`."""
