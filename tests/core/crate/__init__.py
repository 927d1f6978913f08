"""The Rust crate `raft` 0.6.0-alpha: its documented names and examples, call by call."""
