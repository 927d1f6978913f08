"""The state machine that applies calls, stores their changes and loads them again."""
