"""The stored and sent form of values, rows, calls and failures."""
