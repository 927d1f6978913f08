"""Mutation tests of the core: small changes of its code, each of which a test should detect."""
