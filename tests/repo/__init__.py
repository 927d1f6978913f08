"""Rules for the source tree that are checked by tests instead of reviews."""
